"""Reads the table of Django's sessions in one way, and prints how many MiB that added to its peak memory.

Usage: large_table_reader.py URL WAY [ARGUMENT]...
"""

import re
import sys
from pathlib import Path

url, way, *arguments = sys.argv[1:]


def peak_mb() -> int:
    return int(re.findall(r"VmHWM:\s+(\d+)", Path("/proc/self/status").read_text())[0]) >> 10


if way == "cli":
    from raftify_ffi import cli

    assert cli.run(["sql", "--timeout=60", "--endpoints", url, "-o", "table", "SELECT 1"]) == 0
    before = peak_mb()
    assert cli.run(["sql", "--endpoints", url, *arguments]) == 0
else:
    import django
    from django.conf import settings
    from django.core.management import call_command
    from django.db import transaction

    database = {"ENGINE": "raftify_ffi.contrib.django.db", "NAME": url}
    settings.configure(INSTALLED_APPS=["django.contrib.sessions"], DATABASES={"default": database})
    django.setup()
    from django.contrib.sessions.models import Session

    Session.objects.exists()
    before = peak_mb()
    if way == "dumpdata":
        call_command("dumpdata", "sessions", indent=1)
    else:
        with transaction.atomic():
            for session in Session.objects.iterator():
                print(session.session_key)
print(peak_mb() - before, file=sys.stderr)
