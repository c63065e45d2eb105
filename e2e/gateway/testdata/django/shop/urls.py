from django.conf import settings
from django.contrib import admin
from django.urls import path
from django.views.static import serve

from shop.models import Photo

admin.site.register(Photo)

urlpatterns = [
    path("admin/", admin.site.urls),
    # Only staff may see the uploads.
    path("media/<path:path>", admin.site.admin_view(serve), {"document_root": settings.MEDIA_ROOT}),
]
