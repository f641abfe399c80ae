from django.db import migrations, models


def add_products(apps, schema_editor):
    for name in ("Tea", "Coffee", "Cocoa"):
        apps.get_model("shop", "Product").objects.create(name=name)


def primary_key():
    return models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")


class Migration(migrations.Migration):
    initial = True
    operations = (
        migrations.CreateModel(
            "Product",
            [
                ("id", primary_key()),
                ("name", models.CharField(max_length=50, unique=True)),
                ("stock", models.PositiveIntegerField(default=10)),
            ],
        ),
        migrations.CreateModel(
            "Order",
            [
                ("id", primary_key()),
                ("product", models.ForeignKey("shop.Product", models.PROTECT)),
                ("placed", models.DateTimeField(auto_now_add=True)),
                ("packed", models.BooleanField(default=False)),
            ],
        ),
        migrations.RunPython(add_products, migrations.RunPython.noop),
    )
