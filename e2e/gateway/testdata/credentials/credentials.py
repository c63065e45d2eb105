"""Responds with the credentials that Flask and Django read from a request, one per line."""

from django.conf import settings
from django.core.handlers.wsgi import WSGIRequest
from flask import Request

settings.configure()


def application(environ, start_response):
    flask, django = Request(dict(environ)), WSGIRequest(dict(environ))
    values = [
        flask.headers.get("X-Api-Key", "").strip(),  # whether the server strips it depends on its version
        flask.cookies.get("sid"), django.COOKIES.get("sid"),
        flask.args.get("k"), django.GET.get("k"),
    ]
    if flask.authorization:
        values.append(flask.authorization.get("password"))
    words = django.headers.get("Authorization", "").split()  # the usual way to read a bearer token
    if len(words) == 2 and words[0].lower() == "bearer":
        values.append(words[1])
    start_response("200 OK", [("Content-Type", "text/plain")])
    return ["".join(v + "\n" for v in values if v).encode()]
