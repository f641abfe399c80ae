"""Runs several schedulers for django-celery-beat on one database, and prints `ok` if each tick was sent once.

It is a process of its own, because Django has global settings.
"""

import sys
from collections import Counter
from datetime import UTC, datetime, timedelta

import django
from celery import Celery
from django.conf import settings
from django.core.management import call_command

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}
settings.configure(INSTALLED_APPS=["django_celery_beat"], DATABASES={"default": database}, TIME_ZONE="UTC")
django.setup()
call_command("migrate", verbosity=0)

from django_celery_beat.models import ClockedSchedule, IntervalSchedule, PeriodicTask  # noqa: E402

from raftify_ffi.contrib.celery.django_beat import DatabaseScheduler  # noqa: E402

app = Celery(broker="memory://")
app.conf.update(result_expires=None, beat_schedule={"settings": {"task": "settings", "schedule": 3600.0}})
sent = Counter()


class Host(DatabaseScheduler):
    #: Ticks between this host's read and its compare-and-swap.
    rival = None

    def _swap(self, *args):
        if self.rival is not None:
            self.rival.tick()
        return super()._swap(*args)

    def send_task(self, name, *_, **options):
        assert options["retry"] is False
        sent[name] += 1


def ticks(*hosts):
    sent.clear()
    for host in hosts * 3:
        assert 0 <= host.tick() <= 5
    return dict(sent)


now, hour = datetime.now(UTC), timedelta(hours=1)
hourly = IntervalSchedule.objects.create(every=1, period="hours")
PeriodicTask.objects.create(name="overdue", task="overdue", interval=hourly, last_run_at=now - 2 * hour)
PeriodicTask.objects.create(name="ahead", task="ahead", interval=hourly, last_run_at=now + 24 * hour)
ann, bob, cat = Host(app), Host(app), Host(app)
ann.rival = bob
assert ticks(ann, bob, cat) == {"overdue": 1}
assert PeriodicTask.objects.get(name="overdue").total_run_count == 1
assert PeriodicTask.objects.get(name="ahead").last_run_at < now + hour
assert PeriodicTask.objects.filter(name="settings").exists()

clocked = ClockedSchedule.objects.create(clocked_time=now)
once = PeriodicTask.objects.create(name="once", task="once", clocked=clocked, one_off=True)
for _ in range(2):
    assert ticks(ann, bob, cat) == {"once": 1}
    once = PeriodicTask.objects.get(name="once")
    assert not once.enabled
    once.enabled = True
    once.save()

once.delete()
PeriodicTask.objects.create(name="started", task="started", interval=hourly, start_time=now)
assert ticks(cat, bob, ann, Host(app)) == {"started": 1}
print("ok")
