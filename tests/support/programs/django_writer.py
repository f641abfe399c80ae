"""Serves requests that write in `atomic()` until its input ends, and prints how many have committed and failed.

Usage: django_writer.py URL
"""

import select
import sys
import time

import django
from django.conf import settings
from django.db import DatabaseError, models, transaction

#: How long a request does other work between its statements, and how long the process waits for the next one.
WORK_S = 0.01

settings.configure(DATABASES={"default": {"ENGINE": "raftify_ffi.contrib.django.db", "NAME": sys.argv[1]}})
django.setup()


class Order(models.Model):
    id = models.AutoField(primary_key=True)
    earlier = models.IntegerField()

    class Meta:
        app_label, db_table = "shop", "orders"


committed = failed = 0
print("writing", flush=True)
while not select.select([sys.stdin], [], [], WORK_S)[0]:
    try:
        with transaction.atomic():
            Order.objects.create(earlier=Order.objects.count())
            time.sleep(WORK_S)
        committed += 1
    except DatabaseError as error:
        failed += 1
        print(error, flush=True)
print("requests", committed, failed, flush=True)
