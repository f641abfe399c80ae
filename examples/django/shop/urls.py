from django.contrib import admin
from django.contrib.staticfiles.urls import staticfiles_urlpatterns
from django.urls import path

from . import views

urlpatterns = [
    path("", views.index, name="index"),
    path("buy/<int:product_id>", views.buy, name="buy"),
    path("admin/", admin.site.urls),
    *staticfiles_urlpatterns(),  # for servers other than runserver
]
