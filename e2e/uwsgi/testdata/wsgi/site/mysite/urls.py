import os

from django.http import HttpResponse
from django.urls import path


def who(request):
    meta = request.META
    return HttpResponse("%s %s %s uid=%d" % (meta["REMOTE_USER"], meta["REMOTE_ADDR"], request.build_absolute_uri(), os.getuid()))


urlpatterns = [path("who/", who)]
