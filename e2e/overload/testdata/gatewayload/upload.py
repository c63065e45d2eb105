"""A WSGI application that responds with the number of bytes in the request body."""

import os

# uWSGI buffers bodies in files too. It needs a writable directory even if the gateway has none.
os.environ["TMPDIR"] = os.path.dirname(os.path.abspath(__file__))


def application(environ, start_response):
    size = 0
    while chunk := environ["wsgi.input"].read(65536):
        size += len(chunk)

    body = str(size).encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
