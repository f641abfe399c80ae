"""Every program of the README, the manual and the examples that forms a cluster.

`tests/repo/test_restart_inventory.py` fails if it finds one that is missing here.
"""

import shlex

from . import counters
from .recipe import Join, Page, Recipe, Script, for_each_id
from .scenario import Increment

README = Page("README.md")
TUTORIAL = Page("docs/tutorial.md")
C_GUIDE = Page("docs/bytes-and-c.md")
APPLICATIONS = Page("docs/applications.md")
EMBEDDING = Page("docs/guides/embedding-recipes.md")
KIT = Page("docs/kit/kit.md")
MEMBERSHIP = Page("docs/maintain.md")
CLASSES = Page("docs/classes.md")
VERSIONS = Page("docs/guides/class-versions.md")
FASTAPI = Page("examples/fastapi/README.md")
PROGRAMS = Page("examples/programs/README.md")
PYTHON = Page("examples/python/README.md")

SERVE = "raftify_cli serve"
KV = TUTORIAL.saved("kv.py")
KV_COMMANDS = TUTORIAL.code("three processes").splitlines()
KV_WITH_NODE_4 = KV["kv.py"].replace("NODES = {", 'NODES = {4: "127.0.0.1:7004", ')
SERVICE = KV | APPLICATIONS.saved("service.py")
SERVICES = for_each_id(APPLICATIONS.quote("python service.py 1"))
MAIN_COMMANDS = PYTHON.commands("python main.py")
MAIN_FILES = PYTHON.beside("main.py", "store.py", "web.py", "page.html", "cluster_file.py", "cluster.toml")


def _in_place_of_first_service(file: str, command: str, *packages: str) -> Recipe:
    files = SERVICE | EMBEDDING.saved(file)
    return Recipe(files, [command, *SERVICES[1:]], counters.tutorial, ready="", packages=packages)


def _shard(number: int, first_port: int) -> Recipe:
    page = Page("docs/guides/scaling.md")
    command = page.quote("python shards.py SHARD NODE")
    commands = [command.replace("SHARD NODE", f"{number} {node_id}") for node_id in (1, 2, 3)]
    return Recipe(page.saved("shards.py"), commands, counters.visits, first_port=first_port)


def _sql_nodes(page: str, *packages: str) -> Recipe:
    return Recipe({}, for_each_id(Page(page).command(SERVE)), counters.sql, packages=packages)


def _program_commands(file: str) -> list[str]:
    return [command.replace("jobs.py", file) for command in PROGRAMS.commands("python jobs.py")]


def _program(file: str, increment: Increment) -> Recipe:
    return Recipe(PROGRAMS.beside(file), _program_commands(file), increment)


def key_value_store(program: list[str]) -> Recipe:
    """Returns the recipe for an example in another language, which `test_examples.py` builds."""
    page = Page("examples/README.md")
    (members,) = shlex.split(page.command("CLUSTER=").removeprefix("CLUSTER="))
    commands = [
        line.removesuffix(" &").replace("$CLUSTER", members).replace("$KV", shlex.join(program))
        for line in page.commands("$KV")
    ]
    return Recipe({}, commands, counters.line_protocol, ready="ready {")


RECIPES = {
    "readme-counter": Recipe(
        README.saved("counter.py"),
        for_each_id(README.quote("python counter.py 1")),
        counters.counter,
        ready=", leader ",
    ),
    "readme-total": Recipe(
        README.saved("total.py"),
        ["python total.py"],
        counters.total,
        first_port=7004,
    ),
    "tutorial": Recipe(KV, KV_COMMANDS, counters.tutorial, ready="was here"),
    "tutorial-fourth-node": Recipe(
        KV,
        KV_COMMANDS,
        counters.tutorial,
        ready="was here",
        joins=[
            Join(
                TUTORIAL.code("a fourth process"),
                ready="was here",
                files={"kv.py": KV_WITH_NODE_4},
                admit=TUTORIAL.command("raftify_cli member add"),
            )
        ],
    ),
    "embedding-service": Recipe(
        SERVICE,
        SERVICES,
        counters.tutorial,
        ready="ready:",
    ),
    "embedding-join": Recipe(
        SERVICE | EMBEDDING.saved("join.py"),
        SERVICES,
        counters.tutorial,
        ready="ready:",
        joins=[Join("python join.py", ready=EMBEDDING.quote("4 dark"))],
    ),
    "embedding-flask": _in_place_of_first_service(
        "flask_node.py",
        EMBEDDING.command("env NODE_ID=1 python"),
        "flask",
    ),
    "embedding-gunicorn": _in_place_of_first_service(
        "flask_node.py",
        # Tests that run in parallel would share the control socket.
        EMBEDDING.command("env NODE_ID=1 gunicorn") + " --no-control-socket",
        "flask",
        "gunicorn",
    ),
    "embedding-daemon": Recipe(
        KV | EMBEDDING.saved("daemon.py"),
        ["python daemon.py"],
        counters.tutorial,
        ready="",
    ),
    "embedding-notebook": Recipe(
        KV | {"cell.py": EMBEDDING.code("cell")},
        ["python -i cell.py"],
        counters.tutorial,
        ready=">>>",
    ),
    "datastore": Recipe(CLASSES.saved("desk.py"), [CLASSES.quote("python desk.py")], counters.desk),
    "versions": Recipe(
        {"hotel.py": VERSIONS.code("first release")},
        for_each_id(VERSIONS.quote("python hotel.py 1")),
        counters.hotel,
    ),
    "scaling-shard-0": _shard(0, first_port=7001),
    "scaling-shard-1": _shard(1, first_port=7004),
    "web-servers": Recipe(
        KV | EMBEDDING.saved("server.py"),
        for_each_id(EMBEDDING.quote("python server.py 1")),
        counters.tutorial,
        ready="Uvicorn running",
        packages=["fastapi", "uvicorn"],
    ),
    "serve-kit": Recipe({}, KIT.commands(SERVE), counters.kit),
    "serve-replaced-node": Recipe(
        {},
        KIT.commands(SERVE),
        counters.kit,
        joins=[
            Join(
                MEMBERSHIP.code("the new process"),
                ready="serves at",
                admit=MEMBERSHIP.code("while the new process runs"),
                replaces=3,
            )
        ],
    ),
    "serve-sql": _sql_nodes("docs/guides/sql-shell.md"),
    "serve-django": _sql_nodes("docs/integrations/django-database.md", "django"),
    "example-celery": Recipe({}, Page("examples/celery/README.md").commands(SERVE), counters.kit),
    "example-django": Recipe(
        Page("examples/django/README.md").beside("node.sh", "node.toml"),
        # The node runs in the background. It inherits the test's pipe, which shows when it exits.
        for_each_id("sh -c 'exec 3>&1; . ./node.sh; wait' sh 1"),
        counters.sql,
        ready="",
        packages=["django"],
    ),
    "example-fastapi": Recipe(
        FASTAPI.beside("app.py", "shop.py"),
        FASTAPI.commands("env NODE_ID="),
        counters.orders,
        ready="Uvicorn running",
        packages=["fastapi", "uvicorn"],
    ),
    "example-accounts": _program("accounts.py", counters.accounts),
    "example-batteries": _program("batteries.py", counters.batteries),
    "example-jobs": _program("jobs.py", counters.jobs),
    "example-locks": _program("locks.py", counters.locks),
    "example-sql": _program("sql.py", counters.sql),
    "example-web-service": Recipe(
        PROGRAMS.beside("web_service.py", "batteries.py"),
        _program_commands("web_service.py"),
        counters.batteries,
        ready="",
        packages=["aiohttp"],
    ),
    "example-python": Recipe(
        MAIN_FILES,
        MAIN_COMMANDS[:3],
        counters.http_store,
        ready="",
        packages=["aiohttp"],
    ),
    "example-python-join": Recipe(
        MAIN_FILES,
        MAIN_COMMANDS[:3],
        counters.http_store,
        ready="",
        joins=[Join(MAIN_COMMANDS[3])],
        packages=["aiohttp"],
    ),
    "example-python-join-a-single-node": Recipe(
        MAIN_FILES,
        [f"{MAIN_COMMANDS[0]} {PYTHON.quote('--ignore-static-bootstrap')}"],
        counters.http_store,
        ready="",
        joins=[Join(f"{command} --peer-addr 127.0.0.1:7001") for command in MAIN_COMMANDS[1:3]],
        packages=["aiohttp"],
    ),
}

SCRIPTS = {
    "objects": Script(
        Page("docs/guides/deterministic-classes.md").saved("accounts.py"),
        "python accounts.py",
        "ann has 40, and all have 40\n",
    ),
    "raftify-py": Script(
        Page("docs/guides/raftify-py.md").saved("names.py"),
        "python names.py",
        "b'ann;bob;ann;' True\nb'ann;bob;ann;bob;'\n",
    ),
    "sqlite": Script(
        Page("docs/guides/sqlite.md").saved("stock.py"),
        "python stock.py",
        "[('chair', 4)]\n",
    ),
    "kit": Script(KIT.saved("shop.py"), "python shop.py", "2\n"),
    "embedding": Script(KV | APPLICATIONS.saved("script.py"), "python script.py", "{'theme': 'dark'} True\n"),
    "c": Script(
        C_GUIDE.saved("sum.c"),
        "./sum",
        "the sum is 14\n",
        build=C_GUIDE.command("raftify_cli build-flags"),
    ),
}

#: What starts a node but is in neither table, and why. A block is named by its page and directive.
ELSEWHERE = {
    "README.md: part of sum.c": "an excerpt from the C guide",
    "docs/deploy.md: save node.py": "docs/test_credentials.py",
    "docs/guides/certificates.md: save node.py with certificates": "docs/test_credentials.py",
    "docs/operations/custom-image.md: save pod.py": "deploy/test_containers.py",
    "docs/integrations/django-three-machines.md: save /etc/systemd/system/raftify.service": (
        "deploy/test_django_three_machines.py"
    ),
    "examples/c/kv.c": "examples/test_examples.py",
    "examples/cpp/kv.cpp": "examples/test_examples.py",
    "examples/go/raftify/node.go": "examples/test_examples.py",
    "examples/java/Kv.java": "examples/test_examples.py",
    "examples/node/kv.js": "examples/test_examples.py",
    "examples/node/raftify.js": "examples/test_examples.py",
}
