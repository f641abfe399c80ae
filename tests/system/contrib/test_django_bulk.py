"""Django's bulk methods with long rows."""

import json
import pickle
import random

import pytest
from django.apps.registry import Apps
from django.db import models
from django.db.models import F, Value
from django.db.models.expressions import RawSQL
from django.db.models.functions import Concat
from django.test.utils import CaptureQueriesContext

from raftify_ffi.contrib.django.db import _batches
from support.polling import TIMEOUT
from support.sql.dbapi_connections import drop_all
from support.sql.django_databases import registered


class PickledField(models.BinaryField):
    def get_prep_value(self, value):
        return pickle.dumps(value)


@pytest.fixture
def connection(sql_addr):
    drop_all(sql_addr)
    with registered(HOST=sql_addr, OPTIONS={"timeout": TIMEOUT}) as connection:
        yield connection
    drop_all(sql_addr)


@pytest.fixture
def Page(connection):
    class Page(models.Model):
        id = models.AutoField(primary_key=True)
        text = models.TextField(db_default="")
        blob = models.BinaryField(null=True)
        data = models.JSONField(null=True)
        pickled = PickledField(null=True)
        parent = models.ForeignKey("self", models.CASCADE, null=True)

        class Meta:
            app_label, db_table, apps = "bulk", "page", Apps()

    with connection.schema_editor() as editor:
        editor.create_model(Page)
    return Page


def test_rows_that_exceed_one_request_together_are_created_and_updated(connection, Page):
    pages, text = Page.objects.using(connection.alias), "é" * 450_000
    created = pages.bulk_create(Page(text=text) for _ in range(20))
    assert [page.pk for page in created] == list(range(1, 21))
    for page in created:
        page.text += "!"
    assert pages.bulk_update(created, ["text"]) == 20
    assert pages.filter(text=text + "!").count() == 20


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("text", "😀" * 250),
        ("text", Value("a" * 1000)),
        ("text", Concat(Value("a" * 500), Value("b" * 500))),
        ("text", RawSQL("%s", ["a" * 1000])),
        ("blob", bytes(1000)),
        ("blob", memoryview(bytes(1000))),
        ("data", {"a": ["é" * 165]}),
        ("data", "é" * 165),
        ("data", Value(["a" * 1000], models.JSONField())),
        ("pickled", set(range(400))),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_batch_is_sized_by_the_bytes_that_are_sent(connection, Page, monkeypatch, field, value):
    monkeypatch.setattr(_batches, "_BATCH_BYTES", 5000)
    monkeypatch.setattr(_batches, "_NEIGHBOUR_BYTES", 0)
    pages, sizes = Page.objects.using(connection.alias), []

    def measure(execute, sql, params, *rest):
        sent = [one.encode() if isinstance(one, str) else one for one in params or ()]
        sizes.append(sum(len(one) for one in sent if isinstance(one, bytes | memoryview)))
        return execute(sql, params, *rest)

    rows = [Page(id=id, **{field: value}) for id in range(1, 13)]
    with connection.execute_wrapper(measure):
        pages.bulk_create(rows)
        for row in rows:
            setattr(row, field, value)
        pages.bulk_update(rows, [field])
        pages.bulk_create(rows, update_conflicts=True, update_fields=[field], unique_fields=["id"])
    assert 3500 < max(sizes) <= 5000
    assert pages.count() == 12


def test_short_rows_keep_full_batches_and_sizing_them_runs_no_query(connection, Page):
    pages = Page.objects.using(connection.alias)
    rows = [Page(text="a", data=json.dumps(number)) for number in range(300)]
    rows[7].text = "a" * (_batches._BATCH_BYTES + 1)
    assert connection.ops.bulk_batch_size(Page._meta.fields, rows) == 999 // 6
    rows[7].text = "a"
    pages.bulk_create(rows)
    rows[0].text = F("data")
    assert pages.bulk_update(rows[:2], ["text"]) == 2
    with CaptureQueriesContext(connection) as queries:
        assert pages.only("id").delete()[0] == 300
    assert len(queries) < 10


@pytest.mark.parametrize("seed", range(5))
def test_the_batch_size_is_the_largest_at_which_any_run_of_rows_fits(monkeypatch, seed):
    monkeypatch.setattr(_batches, "_BATCH_BYTES", 100)
    monkeypatch.setattr(_batches, "_LARGEST_SHARED_BATCH_BYTES", 100)
    choices = random.Random(seed)
    for _ in range(50):
        sizes = [int(choices.expovariate(1 / 20)) for _ in range(choices.randrange(30))]
        fitting = [n for n in range(1, 13) if all(sum(sizes[i : i + n]) <= 100 for i in range(len(sizes)))]
        keys = ["k" * size for size in sizes]
        assert _batches.rows_that_fit(None, [models.TextField()], keys, 12) == max(fitting, default=1)


def test_bulk_batch_size_accepts_the_names_of_fields(connection, Page):
    pages = [Page(pk=number, text="a" * (3 << 20)) for number in range(4)]
    assert connection.ops.bulk_batch_size(["pk", "text", "unknown"], pages) == 2
