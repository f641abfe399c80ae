from django.db import models


class Note(models.Model):
    text = models.TextField()
    day = models.DateField(default="2024-02-29")
