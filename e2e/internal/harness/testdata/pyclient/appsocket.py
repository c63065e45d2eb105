"""Tests the app socket of a real node. The arguments are the node's data directory and the path of the socket."""
import importlib
import os
import sys
import unittest

import cohort

DATA, SOCKET = sys.argv[1:]


def load(**environment):
    """Import the module again, as a process with the given variables would."""
    os.environ.pop("COHORT_DATA", None)
    os.environ.pop("COHORT_APP_SOCKET", None)
    os.environ.update(environment)
    importlib.reload(cohort)


class AppSocket(unittest.TestCase):
    def assert_app_socket(self):
        self.assertTrue(cohort.limit("api", "k"))
        with self.assertRaisesRegex(cohort.Error, "not available on the app socket") as raised:
            cohort.cache_get("k")
        self.assertEqual(raised.exception.kind, "forbidden")
        self.assertNotIsInstance(raised.exception, cohort.Unavailable)

    def assert_admin_socket(self):
        self.assertTrue(cohort.cache_update("k", "v"))

    def test_variable_applies_if_no_node_is_named(self):
        load(COHORT_APP_SOCKET=SOCKET)
        self.assert_app_socket()

        cohort.configure(timeout=60)
        self.assert_app_socket()

    def test_data_directory_overrides_the_variable(self):
        load(COHORT_APP_SOCKET=SOCKET, COHORT_DATA=DATA)
        self.assert_admin_socket()

        load(COHORT_APP_SOCKET=SOCKET)
        cohort.configure(data=DATA)
        self.assert_admin_socket()

    def test_argument_overrides_both_variables(self):
        load(COHORT_APP_SOCKET="missing.sock", COHORT_DATA=DATA)
        cohort.configure(app_socket=os.path.relpath(SOCKET))
        self.assert_app_socket()

    def test_functions_of_the_scope_use(self):
        load(COHORT_APP_SOCKET=SOCKET)
        with cohort.reserve("api", "r", 5) as r:
            r.settle(2)
        self.assertEqual(cohort.settle(r.id, 9), 2)
        self.assertTrue(cohort.cache_inc("n"))
        self.assertIsInstance(cohort.i_am_the_lord("l"), bool)

    def test_other_functions_raise(self):
        load(COHORT_APP_SOCKET=SOCKET)
        for call, *args in (
            (cohort.cache_num, "k"), (cohort.cache_exists, "k"), (cohort.cache_del, "k"),
            (cohort.cache_set, "k", "v"), (cohort.cache_update, "k", "v"), (cohort.cache_clear,),
        ):
            self.assertRaisesRegex(cohort.Error, "not available on the app socket", call, *args)


unittest.main(argv=sys.argv[:1])
