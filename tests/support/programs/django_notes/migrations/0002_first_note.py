import os

from django.db import migrations


def pause(apps, schema_editor):
    if os.environ.get("PAUSE"):
        input("paused\n")


def add_note(apps, schema_editor):
    print("adding the first note")
    apps.get_model("django_notes", "Note").objects.using(schema_editor.connection.alias).create(text="first")


class Migration(migrations.Migration):
    atomic = False  # so that the pause holds no write lock
    dependencies = (("django_notes", "0001_initial"),)
    operations = (migrations.RunPython(pause), migrations.RunPython(add_note))
