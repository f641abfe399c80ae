"""The tests that `manage.py test` runs."""

import datetime
import os
import unittest
from unittest import mock

from django.core.cache import cache
from django.core.exceptions import ImproperlyConfigured
from django.db import OperationalError, connection, connections
from django.db.models import Value
from django.db.models.functions import MD5, LPad, Repeat
from django.test import SimpleTestCase, TestCase, TransactionTestCase

from raftify_ffi.contrib.django.db._checks import check_databases
from raftify_ffi.contrib.django.sessions import SessionStore

from .models import Note


class Queries(TestCase):
    databases = frozenset(("default", "other"))

    def test_functions(self):
        found = Note.objects.filter(day__month=2, text__iregex="^FIR").values_list(MD5("text"), Repeat("text", 2))
        assert list(found) == [("8b04d5e3775d298e78455efc5ca404d5", "firstfirst")]

    def test_no_query_can_stop_a_node(self):
        Note.objects.create(text="a" * 100 + "!")
        assert not Note.objects.filter(text__regex="^(a+)+$").exists()
        for function in (Repeat("text", 1 << 26), LPad("text", 1 << 26, Value("xy"))):
            with self.assertRaisesMessage(OperationalError, "use a smaller number"):
                list(Note.objects.values_list(function))

    def test_raw_sql(self):
        with connection.cursor() as cursor:
            cursor.execute("SELECT day, %(text)s || '%%' FROM django_notes_note", {"text": "a"})
            assert cursor.fetchall() == [(datetime.date(2024, 2, 29), "a%")]

    def test_aliases_are_separate(self):
        Note.objects.using("other").create(text="second")
        assert (Note.objects.count(), Note.objects.using("other").count()) == (1, 2)


class Mirror(TransactionTestCase):
    databases = frozenset(("default", "replica"))

    def test_it_sees_commits(self):
        Note.objects.create(text="second")
        assert Note.objects.using("replica").filter(text="second").exists()


class Undeclared(unittest.TestCase):
    def test_it_cannot_reach_the_real_database(self):
        with SimpleTestCase().assertRaisesMessage(ImproperlyConfigured, "real cluster of DATABASES['unused']"):
            connections["unused"].cursor()
        with mock.patch.dict(connections["unused"].settings_dict, NAME="an error, if it were checked"):
            assert check_databases(["unused"]) == []


class Caches(SimpleTestCase):
    def test_the_cache_starts_empty(self):
        assert cache.add("real", 2)
        with cache.lock("lock"):
            cache.delete("real")
        cache.clear()

    def test_sessions(self):
        (session := SessionStore())["user"] = 1
        session.save()
        assert SessionStore(session.session_key)["user"] == 1


class Paused(TestCase):
    def test_it(self):
        print("paused", flush=True)
        os.read(0, 1)
        assert Note.objects.count() == 1
