SQL_URL = "raftify://127.0.0.1:7001?node=127.0.0.1:7002&node=127.0.0.1:7003"
KIT_URL = "raftify://127.0.0.1:7011/{}?node=127.0.0.1:7012&node=127.0.0.1:7013"

DATABASES = {"default": {"ENGINE": "raftify_ffi.contrib.django.db", "NAME": SQL_URL}}

CACHES = {
    "default": {
        "BACKEND": "raftify_ffi.contrib.django.RaftifyCache",
        "LOCATION": KIT_URL.format("cache"),
        "OPTIONS": {"MAX_SIZE": "64MiB"},
    },
    "sessions": {"BACKEND": "raftify_ffi.contrib.django.RaftifyCache", "LOCATION": KIT_URL.format("sessions")},
}
SESSION_ENGINE = "raftify_ffi.contrib.django.sessions"
SESSION_CACHE_ALIAS = "sessions"

CELERY_BROKER_TRANSPORT = "raftify_ffi.contrib.celery:Transport"
CELERY_BROKER_URL = KIT_URL.format("celery")
CELERY_BEAT_SCHEDULER = "raftify"
CELERY_BEAT_SCHEDULE = {"restock": {"task": "shop.tasks.restock", "schedule": 5.0}}
# A task whose worker dies runs again on another one.
CELERY_TASK_ACKS_LATE = CELERY_TASK_REJECT_ON_WORKER_LOST = True

# The rest is an ordinary development site.
DEBUG = True
SECRET_KEY = "only for this example"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
ROOT_URLCONF = "shop.urls"
STATIC_URL = "static/"
TIME_ZONE = "UTC"
INSTALLED_APPS = [
    "django.contrib.admin",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.messages",
    "django.contrib.staticfiles",
    "raftify_ffi.contrib.django",
    "shop",
]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
            ]
        },
    }
]
