"""An application that reports what its user can reach."""
import os
import socket

import uwsgi


def connect(path):
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(path)


def is_denied(function, path):
    try:
        function(path)
    except PermissionError:
        return True
    return False


def access():
    data = os.environ["NODE_DATA"]
    return [is_denied(open, "secret"), is_denied(os.listdir, data), is_denied(connect, data + "/cohort.sock")]


def modules():
    with uwsgi.reserve("api", "key") as reservation:
        reservation.settle(1)
    return [
        uwsgi.cache_set("k", "a"), uwsgi.cache_update("k", "b"), uwsgi.cache_get("k") == b"b", uwsgi.cache_exists("k"),
        uwsgi.cache_del("k"), uwsgi.cache_inc("n", 7), uwsgi.cache_dec("n"), uwsgi.cache_mul("n"), uwsgi.cache_div("n", 4),
        uwsgi.cache_num("n") == 3, uwsgi.cache_clear(), uwsgi.limit("api", "key").allowed, uwsgi.i_am_the_lord("web"),
    ]


PAGES = {
    "/": lambda: "%d %s" % (os.getuid(), os.environ.get("HOME")),
    "/socket": lambda: os.environ["COHORT_SOCKET"],
    "/denied": lambda: all(access()),
    "/modules": lambda: all(modules()),
}


def application(environ, start_response):
    body = str(PAGES[environ["PATH_INFO"]]()).encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
