"""A customer of the site in examples/django. As a program, it buys one item at HOST:PORT and prints the order's id."""

import re
import sys
from http.cookiejar import CookieJar
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

if __name__ == "__main__":  # a container has no PYTHONPATH
    sys.path.append(str(Path(__file__).parents[2]))

from support.polling import eventually

TIMEOUT_S = 120


class Browser:
    def __init__(self, addr: str) -> None:
        self._site, self._cookies = f"http://{addr}", CookieJar()
        self._opener = build_opener(ProxyHandler({}), HTTPCookieProcessor(self._cookies))
        self._newest_order = 0

    def get(self, path: str, data: bytes | None = None) -> str:
        try:
            with self._opener.open(self._site + path, data, timeout=TIMEOUT_S) as reply:
                return reply.read().decode()
        except HTTPError as error:
            with error:
                reason = re.findall(r'class="exception_value">(.*?)</pre>', error.read().decode(), re.DOTALL)
            raise AssertionError(f"{path}: {error} {reason}") from None

    def post(self, path: str, **fields: str) -> str:
        (token,) = (cookie.value for cookie in self._cookies if cookie.name == "csrftoken")
        return self.get(path, urlencode({**fields, "csrfmiddlewaretoken": token}).encode())

    def log_in(self) -> None:
        self.get("/admin/")
        assert "Log out" in self.post("/admin/login/?next=/admin/", username="admin", password="admin")

    def buy(self, product: int) -> int:
        """Returns the id of the new order. The next page must show it, so the session and the read must be current."""
        newest = re.search(r"Your latest orders.*?<td>(\d+)</td>", self.post(f"/buy/{product}"), re.DOTALL)
        assert newest and int(newest[1]) > self._newest_order, "the page does not show the new order"
        self._newest_order = int(newest[1])
        return self._newest_order


if __name__ == "__main__":
    browser = Browser(sys.argv[1])
    browser.log_in()
    assert browser.get("/static/admin/css/base.css")
    order = browser.buy(1)
    eventually("the order is packed", lambda: "<td>packed</td>" in browser.get("/"))
    print(order)
