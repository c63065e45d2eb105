"""Tests the module against a scripted server, for faults that a real node cannot produce on demand."""
import http.server
import json
import os
import socketserver
import tempfile
import threading
import time
import unittest

import cohort

DROP = None  # the server reads the request and closes the connection
FOUND = (200, {"found": True, "number": 7})


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.peers.append(self.client_address)
        response = self.server.script.pop(0)
        if response is DROP:
            self.close_connection = True
            return
        time.sleep(self.server.delay)
        body = json.dumps(response[1]).encode()
        self.wfile.write(b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%s" % (response[0], len(body), body))

    do_GET = do_POST


def lord(seconds):
    return 200, {"legions": [{"name": "l", "is_lord": True, "valid_for_ns": int(seconds * 1e9)}]}


class Faults(unittest.TestCase):
    def serve(self, *script, delay=0, data=None):
        if data:
            fd = os.open(data, os.O_PATH)
            server = socketserver.ThreadingUnixStreamServer("/proc/self/fd/%d/cohort.sock" % fd, Handler)
            cohort.configure(data=data)
        else:
            server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
            cohort.configure(url="http://127.0.0.1:%d" % server.server_address[1], token="t")
        server.daemon_threads, server.script, server.peers, server.delay = True, list(script), [], delay
        threading.Thread(target=server.serve_forever, daemon=True).start()
        return server

    def test_write_with_unknown_outcome_is_sent_once(self):
        for failure in DROP, (503, {"kind": "no-quorum", "error": ""}), (500, {"kind": "failed"}), (502, "from a proxy"):
            for call in cohort.cache_inc, cohort.cache_del, lambda k: cohort.cache_update(k, "v"), lambda k: cohort.limit("l", k):
                server = self.serve(FOUND, failure, FOUND)
                cohort.cache_get("k")  # leaves a connection to reuse
                self.assertRaises(cohort.Unavailable, call, "k")
                self.assertEqual(server.script, [FOUND])

    def test_write_that_was_not_applied_is_repeated(self):
        self.serve((503, {"kind": "not-ready", "error": ""}), FOUND)
        self.assertIs(cohort.cache_inc("k"), True)

    def test_read_is_repeated_once(self):
        self.serve(DROP, FOUND, DROP, DROP, FOUND)
        self.assertEqual(cohort.cache_num("k"), 7)
        self.assertRaises(cohort.Unavailable, cohort.cache_num, "k")

    def test_foreign_404_is_not_a_missing_key(self):
        self.serve((404, "not found"))
        self.assertRaises(cohort.Error, cohort.cache_get, "k")

    def test_refusal_is_logged(self):
        self.serve((404, {"kind": "not-found", "error": "no such cache"}))
        with self.assertLogs("cohort") as logs:
            self.assertIsNone(cohort.cache_get("k", "typo"))
        self.assertIn("no such cache", logs.output[0])

    def test_late_response_does_not_make_a_lord(self):
        self.serve(lord(60), lord(0.1), DROP, DROP, delay=0.2)
        self.assertEqual([cohort.i_am_the_lord("l") for _ in range(3)], [True, False, False])

    def test_child_does_not_use_the_connection_of_its_parent(self):
        self.addCleanup(setattr, cohort, "_MAX_IDLE", cohort._MAX_IDLE)
        cohort._MAX_IDLE = 60
        server = self.serve(FOUND, FOUND, FOUND)
        cohort.cache_inc("k")
        if os.fork() == 0:
            try:
                cohort.cache_inc("k")
            finally:
                os._exit(0)
        os.wait()
        cohort.cache_inc("k")
        before, child, after = server.peers
        self.assertEqual(before, after)
        self.assertNotEqual(before, child)

    def test_long_data_directory(self):
        with tempfile.TemporaryDirectory(prefix="d" * 150) as data:
            self.serve(FOUND, data=data)
            self.assertEqual(cohort.cache_num("k"), 7)


unittest.main()
