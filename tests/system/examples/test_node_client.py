"""The Node.js binding's shared queue, and the values of `call.js`."""

import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from support.harness import ProcessCluster, free_addrs, script
from support.infrastructure.example_builds import built, node
from support.locations import PROGRAMS
from support.polling import eventually
from support.running.example_clusters import Program
from support.running.processes import run_command

pytestmark = [pytest.mark.deep, pytest.mark.xdist_group("node")]

Call = Callable[..., tuple[int, str]]

LONG = "12345678901234567890.123456789012345678900"
EDGES = [0, -(2**31) - 1, 2**32, 2**53 - 1, 2**53 + 1, -(2**53) - 1, -(2**63), 2**64 - 1]
INTEGERS = str(EDGES * 3).replace(" ", "")
LINES = '{"9007199254740993":{"id":9007199254740995,"note":"\\"1.10","price":%s,"unit":"]","weight":0.1}}'
PAYMENTS = '[{"type":"cash","amount":%s},{"type":"points","amount":9007199254740993}]'
NESTED = '{"1":[9007199254740993,0.5,null,true,"7"]}'


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Program:
    return built(node, tmp_path_factory)


@pytest.mark.parametrize(
    "scenario",
    [
        "calls_need_no_thread_of_the_pool",
        "a_slow_restore_delays_no_other_node_or_client",
        "hundreds_of_clients_close_during_their_calls",
        "failed_starts_leave_nothing_open",
        "only_workers_load_the_library",
        "exit_ends_open_nodes_and_clients",
        "an_invalid_client_keeps_no_thread_alive",
        "large_ids_stay_exact",
    ],
)
def test_the_scenario_passes_and_the_process_exits(program: Program, tmp_path: Path, scenario: str) -> None:
    path = shutil.copy(PROGRAMS / "shared_queue.mjs", Path(program.command[1]).parent)
    environment = {**os.environ, **program.environment, "UV_THREADPOOL_SIZE": "1", "UV_USE_IO_URING": "0"}
    done = run_command(["node", path, scenario, *free_addrs(2)], tmp_path, environment)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("url", ["undefined", "'file:///elsewhere/bundle.js'"])
def test_calls_work_if_the_helper_thread_cannot_start(program: Program, tmp_path: Path, url: str) -> None:
    """A bundler replaces `import.meta.url`, with which the helper finds koffi."""
    folder = Path(program.command[1]).parent
    for name in ("node_modules", "package.json"):
        (tmp_path / name).symlink_to(folder / name)
    source = (folder / "raftify.js").read_text()
    (tmp_path / "raftify.js").write_text(source.replace("import.meta.url", url))

    path = shutil.copy(PROGRAMS / "shared_queue.mjs", tmp_path)
    command = ["node", path, "failed_starts_leave_nothing_open", *free_addrs(1)]
    done = run_command(command, tmp_path, {**os.environ, **program.environment})
    assert (done.returncode, done.stderr) == (0, "")


@pytest.fixture(scope="module")
def call(program: Program, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Call]:
    def run(*arguments: str) -> tuple[int, str]:
        command = ["node", "call.js", cluster[1].addr, *arguments]
        done = run_command(command, Path(program.command[1]).parent, {**os.environ, **program.environment})
        return done.returncode, (done.stdout + done.stderr).rstrip()

    with ProcessCluster(tmp_path_factory.mktemp("numbers"), script("numbers_node.py"), 1) as cluster:
        eventually("the first state", lambda: run("square", "value=2") == (0, "4"))
        yield run


@pytest.mark.parametrize(
    ("method", "value", "result"),
    [
        ("integers", INTEGERS, INTEGERS),
        ("integers", "[30.0, 1e3, -0, 9007199254740993.0]", "[30,1000,0,9007199254740993]"),
        ("square", str(2**63 + 1), f'"{(2**63 + 1) ** 2}"'),
        ("decimal", LONG, f'"{LONG}"'),
        ("decimal", f'"{LONG}"', f'"{LONG}"'),
        ("decimal", "1e400", '"1E+400"'),
        ("floats", f"[1, -0.0, 0.10000000000000001, {10**30}]", '"[1.0, -0.0, 0.1, 1e+30]"'),
        ("lines", LINES % LONG, LINES % f'"{LONG}"'),
        ("tuples", f"[[1.50,1.50],[1,2,{LONG}]]", f'[["1.50",1.5],["1","2","{LONG}"]]'),
        ("payments", PAYMENTS % LONG, PAYMENTS % f'"{LONG}"'),
        ("anything", NESTED, NESTED),
        ("anything", f"[{10**20},-0.0]", f"[{10**20},-0.0]"),
        ("tuples", "[[1,-1e999],[]]", '[["1","-Infinity"],[]]'),
    ],
    ids=lambda text: text[:12].strip('[{"'),
)
def test_numbers_are_exact_in_both_directions(call: Call, method: str, value: str, result: str) -> None:
    assert call(method, f"value={value}") == (0, result)


@pytest.mark.parametrize(
    ("method", "value"),
    [
        ("anything", '{"b":1,"10":[{"3":0,"1":0}],"2":3}'),
        ("anything", '{"__proto__":{"__proto__":null},"constructor":"__proto__","toJSON":1}'),
        ("anything", '{"":"\\":","$a":["b",":"],"é\\":":1,"%s":2}' % ("long" * 100)),
        ("by_number", '{"30":"a","-1":"b","4":"c"}'),
    ],
    ids=["integers", "special", "punctuation", "typed"],
)
def test_dicts_keep_their_keys_and_order_in_both_directions(call: Call, method: str, value: str) -> None:
    assert call(method, f"value={value}") == (0, value)


def test_a_method_gets_keys_in_the_order_of_the_argument_or_default(call: Call) -> None:
    assert call("keys", 'value={"9" : 0, "__proto__": 0, "1": 0}') == (0, '["9","__proto__","1"]')
    assert call("keys") == (0, '["b","10","__proto__","2"]')


def test_a_program_that_imports_the_conversions_uses_plain_objects(program: Program) -> None:
    source = """
        import { decodeResult, encodeCall, formatJson } from './values.js';
        const call = encodeCall('Shop', 1, 'put', [{ name: 'stock', type: 'dict[int, int]', value: { 7: 2n ** 60n } }]);
        const { stock } = decodeResult(call)[3];
        stock.added = stock[7];
        delete stock[7];
        console.log(call.includes(Buffer.of(0x81, 7)), formatJson({ stock }));
    """
    done = run_command(["node", "--input-type=module", "-e", source], Path(program.command[1]).parent)
    assert done.stdout == f'true {{"stock":{{"added":{2**60}}}}}\n', done.stderr


def test_defaults_are_sent_back_exactly(call: Call) -> None:
    assert call("defaults") == (0, '[9223372036854775809,"2024-02-29T12:00:00.123456Z"]')


@pytest.mark.parametrize("value", [2**64, -(2**63) - 1, "1.00000000000000000001", "1e999999999"])
def test_a_number_that_is_no_64_bit_integer_is_rejected(call: Call, value: object) -> None:
    status, output = call("square", f"value={value}")
    assert status == 1
    assert output.startswith(f"value: {value} is not an integer")
