"""Reports the WSGI environment and the process that it runs in."""
import json
import os
import sys
import time


def create(name):
    def app(environ, start_response):
        start_response("200 OK", [("Content-Type", "text/plain")])
        if environ["PATH_INFO"] == "/pid":
            return iter([b"%d" % os.getpid()])
        if environ["PATH_INFO"] == "/sleep":
            seconds, marker = environ["QUERY_STRING"].split(",")
            open(marker, "w").close()
            time.sleep(int(seconds))
            return [b"slept"]
        if environ["PATH_INFO"] == "/compute":  # like /sleep, but competes for the GIL
            seconds, marker = environ["QUERY_STRING"].split(",")
            open(marker, "w").close()
            end = time.monotonic() + int(seconds)
            while time.monotonic() < end:
                pass
            return [b"computed"]
        report = {key: str(value) for key, value in environ.items()}
        inherited = [key for key in os.environ if key == "UWSGI_VACUUM"]
        lib = getattr(sys.modules.get("extra"), "NAME", None)
        report.update(app=name, master=str(os.getppid()), process="argv=%s lib=%s inherited=%s" % (sys.argv[1:], lib, inherited))
        return [json.dumps(report).encode()]

    return app


application = create("root")
