# The site in examples/django, at http://127.0.0.1:8000. See docs/operations/containers.md.
name: shop

include:
  - {path: ../compose.yaml, env_file: nodes.env}

x-site: &site
  image: localhost/raftify:django
  pull_policy: never
  entrypoint: []
  working_dir: /app
  volumes: ["../../examples/django:/app:ro"]
  cap_drop: [ALL]
  environment:
    DATABASE_URL: raftify://raftify-0:7001?node=raftify-1:7001&node=raftify-2:7001
    DJANGO_SUPERUSER_PASSWORD: admin
    HOME: /tmp # for the control socket of gunicorn
    PYTHONUNBUFFERED: "1"
    RAFTIFY_ACCESS_TOKEN: ${CLIENT_TOKEN:?create .env with credentials.sh, as docs/operations/containers.md shows}
  restart: unless-stopped
  depends_on:
    migrate: {condition: service_completed_successfully}

services:
  migrate:
    <<: *site
    command:
      - sh
      - -ec
      - |
        python manage.py migrate
        python manage.py createcachetable
        python manage.py shell --command 'exit(not User.objects.exists())' ||
          python manage.py createsuperuser --noinput --username admin --email admin@example.com
    restart: "no"
    depends_on:
      raftify-0: {condition: service_healthy}
      raftify-1: {condition: service_healthy}
      raftify-2: {condition: service_healthy}
  web:
    <<: *site
    command: [gunicorn, shop.wsgi, --bind, "0.0.0.0:8000", --workers, "2"]
    ports: ["127.0.0.1:8000:8000"]
  worker:
    <<: *site
    command: [python, manage.py, db_worker, --no-reload]
