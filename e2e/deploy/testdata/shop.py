"""The application of TestDeployingBehindGateways. Its path /attack does what an intruder would try."""
import errno
import os
import pwd
import socket
import sys

RELEASE = os.path.basename(os.getcwd())
SERVER = "gunicorn" if "gunicorn" in sys.modules else "uwsgi"


def connect(path):
    with socket.socket(socket.AF_UNIX) as s:
        s.connect(path)


def read(path):
    open(path).close()


def write(path):
    open(path, "a").close()


ATTACKS = [
    (read, "/etc/cohort/secret"),
    (read, "/etc/cohort/admin-token"),
    (read, "/etc/cohort/cohort.ini"),
    (os.listdir, "/var/lib/cohort"),
    (connect, "/var/lib/cohort/cohort.sock"),
    (connect, "/var/lib/cohort-gateway/cohort.sock"),
    (write, "/srv/current/shop.py"),
    (write, "/srv/current/hook"),
    (write, "/srv/next"),
    (os.setuid, 0),
]


def attack():
    """Returns the attacks that were not denied. Another error, such as a missing file, fails the request."""
    succeeded = []
    for action, target in ATTACKS:
        try:
            action(target)
            succeeded.append(str(target))
        except OSError as error:
            if error.errno not in (errno.EACCES, errno.EPERM):
                raise
    return " ".join(succeeded) or "nothing"


def respond(environ):
    if environ["REQUEST_METHOD"] == "POST":
        order = environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"]))
        with open(os.path.expanduser("~/orders"), "ab") as orders:
            orders.write(order + b"\n")
        return "stored"

    page = environ["PATH_INFO"].rpartition("/")[2]
    if page == "attack":
        return f"{SERVER} as {pwd.getpwuid(os.getuid()).pw_name} reaches {attack()}"
    if page == "variable":
        return environ.get(environ["QUERY_STRING"]) or "unset"
    if page == "count":
        import cohort

        cohort.cache_inc("visits")
        return str(cohort.cache_num("visits"))
    return RELEASE


def application(environ, start_response):
    body = respond(environ).encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
