"""A Django project for test_django_database.py. DATABASES comes from the environment, as JSON."""

import json
import os

DATABASES = {
    alias: {"ENGINE": "raftify_ffi.contrib.django.db", **options}
    for alias, options in json.loads(os.environ["DATABASES"]).items()
}
ALLOWED_HOSTS = ["*"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
INSTALLED_APPS = ["django_notes"]
ROOT_URLCONF = os.environ.get("URLS")
SECRET_KEY = "for tests"

if url := os.environ.get("CACHE_URL"):
    CACHES = {"default": {"BACKEND": "raftify_ffi.contrib.django.RaftifyCache", "LOCATION": url}}
    INSTALLED_APPS += ["raftify_ffi.contrib.django"]
    SESSION_ENGINE = "raftify_ffi.contrib.django.sessions"
