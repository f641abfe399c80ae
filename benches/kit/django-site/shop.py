"""A Django site with one page, which it requests from its own WSGI application. It speaks the bench protocol, and its
last argument is its entry of `DATABASES` as JSON."""

import asyncio
import io
import json
import sys
import time
from functools import partial
from pathlib import Path

BENCHES = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(BENCHES)]
sys.path.append(str(BENCHES / "out" / "peers" / "clients"))

from django.conf import settings  # noqa: E402
from django.core.wsgi import get_wsgi_application  # noqa: E402
from django.db import OperationalError, connections, models  # noqa: E402
from django.http import HttpRequest, HttpResponse  # noqa: E402
from django.urls import path  # noqa: E402
from load import BlockingRun, Map, serve  # noqa: E402

QUERIES = 20
PRODUCTS = 1000
#: The seconds that a server may take to start.
PATIENCE = 60

settings.configure(DATABASES={"default": json.loads(sys.argv[-1])}, ROOT_URLCONF=__name__, ALLOWED_HOSTS=["shop"])
application = get_wsgi_application()
connection = connections["default"]


class Product(models.Model):
    id = models.IntegerField(primary_key=True)
    name = models.CharField(max_length=100)
    price = models.IntegerField()

    class Meta:
        app_label = "shop"


def page(request: HttpRequest, first: int) -> HttpResponse:
    products = [Product.objects.get(id=(first + 37 * number) % PRODUCTS) for number in range(QUERIES)]
    return HttpResponse("".join(f"<li>{product.name}: {product.price}" for product in products))


urlpatterns = [path("<int:first>", page)]


def request(command: bytes) -> None:
    # Each window has a new thread. It stands for one worker, which keeps its connection if CONN_MAX_AGE allows that.
    connections["default"] = connection
    first = int.from_bytes(command[:8], "big")
    environ = {"REQUEST_METHOD": "GET", "PATH_INFO": f"/{first}", "HTTP_HOST": "shop", "wsgi.input": io.BytesIO()}
    response = application(environ, lambda *_: None)
    response.close()
    if response.content.count(b"<li>") != QUERIES:
        raise RuntimeError(f"the page has the status {response.status_code}")


def prepare() -> None:
    """Waits for the server, and creates the products unless another site on it has."""
    for left in reversed(range(PATIENCE)):
        try:
            connection.ensure_connection()
            break
        except OperationalError:
            if not left:
                raise
            time.sleep(1)
    if Product._meta.db_table not in connection.introspection.table_names():
        with connection.schema_editor() as editor:
            editor.create_model(Product)
        Product.objects.bulk_create(Product(number, f"Product {number}", number) for number in range(PRODUCTS))


if __name__ == "__main__":
    prepare()
    connection.inc_thread_sharing()
    page_run = partial(BlockingRun, work=request)
    asyncio.run(serve(0, lambda: 0, partial(asyncio.to_thread, request), Map(), works={"page": page_run}))
