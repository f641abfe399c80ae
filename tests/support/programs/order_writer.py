"""Posts numbered orders to the site on this host until the file `stop` exists, and prints each outcome."""

import itertools
import os
import sys
import time
from contextlib import closing
from http.client import HTTPConnection

for number in itertools.count():
    if os.path.exists("stop"):
        break
    name, began = f"{sys.argv[1]}-{number}", time.monotonic()
    with closing(HTTPConnection("127.0.0.1", 8000)) as site:
        site.request("POST", f"/{name}")
        status = site.getresponse().status
    with open("outcomes", "a") as outcomes:
        print(name, status, began, time.monotonic(), file=outcomes)
    time.sleep(0.02)
