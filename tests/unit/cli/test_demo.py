"""The parts of `raftify_cli demo` that need no running demo."""

import html
import inspect
import re
from pathlib import Path

import raftify_ffi.demo as demo_package
from raftify_ffi._monitor.web import BASE_CSS
from raftify_ffi.demo._node import Board

PAGE = Path(demo_package.__file__).parent


def luminance(colour: str) -> float:
    """Returns the relative luminance of `#rrggbb`, as WCAG defines it."""
    parts = [int(colour[start : start + 2], 16) / 255 for start in (1, 3, 5)]
    red, green, blue = (part / 12.92 if part <= 0.04045 else ((part + 0.055) / 1.055) ** 2.4 for part in parts)
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue


def test_every_text_of_the_page_can_be_read_in_light_and_dark() -> None:
    style = BASE_CSS.read_text()
    schemes = [
        dict(re.findall(r"--([\w-]+): (#\w{6})", rules)) for rules in re.findall(r":root \{(.*?)\}", style, re.DOTALL)
    ]
    assert len(schemes) == 2
    for colours in schemes:
        pairs = [(text, ground) for text in ("text", "dim") for ground in ("page", "card", "faint")]
        pairs += [("on-bad", "bad"), ("bad", "card"), ("warn", "card"), ("focus", "card"), ("focus", "page")]
        pairs += [("on-term", name) for name in colours if name.startswith("term-")]
        for text, ground in pairs:
            dark, light = sorted((luminance(colours[text]), luminance(colours[ground])))
            assert (light + 0.05) / (dark + 0.05) >= 4.5, (text, ground)


def test_the_code_on_the_page_is_an_excerpt_of_the_state_machine() -> None:
    (sample,) = re.findall(r"<pre>(.*?)</pre>", (PAGE / "page.html").read_text(), re.DOTALL)
    *shown, call = html.unescape(re.sub(r" *<i>.*?</i>|</?b>", "", sample)).splitlines()
    assert set(shown) <= set(inspect.getsource(Board).splitlines())
    assert call == "client.call(Board.write)"


def test_the_page_loads_no_external_resources() -> None:
    for name in ("page.html", "page.css", "page.js", "drawings.js"):
        assert not re.search(r"https?:|//\w+\.\w+|@import|url\(", (PAGE / name).read_text()), name
