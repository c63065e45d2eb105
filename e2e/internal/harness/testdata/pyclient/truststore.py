"""Tests TLS against a real node. The arguments are its address, a token and the directory of the certificates."""
import os
import ssl
import sys
import unittest
import unittest.mock

import cohort

ADDRESS, TOKEN, CERTIFICATES = sys.argv[1:]
CA = os.path.join(CERTIFICATES, "ca.pem")

cohort._MAX_IDLE = 0  # every call makes a new connection


class TrustStore(unittest.TestCase):
    def setUp(self):
        os.environ["SSL_CERT_FILE"] = CA

    def test_store_is_loaded_once(self):
        load = ssl.SSLContext.load_default_certs
        with unittest.mock.patch.object(ssl.SSLContext, "load_default_certs", autospec=True, side_effect=load) as loads:
            cohort.configure(url=["https://" + ADDRESS] * 2, token=TOKEN)
            for _ in range(3):
                self.assertTrue(cohort.limit("api", "k"))
        self.assertEqual(loads.call_count, 1)

    def test_unknown_authority_is_rejected_unless_the_context_has_it(self):
        del os.environ["SSL_CERT_FILE"]
        cohort.configure(url="https://" + ADDRESS, token=TOKEN)
        self.assertRaisesRegex(cohort.Unavailable, "CERTIFICATE_VERIFY_FAILED", cohort.limit, "api", "k")

        cohort.configure(url="https://" + ADDRESS, token=TOKEN, ssl_context=ssl.create_default_context(cafile=CA))
        self.assertTrue(cohort.limit("api", "k"))

    def test_other_host_name_is_rejected(self):
        cohort.configure(url="https://" + ADDRESS.replace("127.0.0.1", "localhost"), token=TOKEN)
        self.assertRaisesRegex(cohort.Unavailable, "Hostname mismatch", cohort.limit, "api", "k")


unittest.main(argv=sys.argv[:1])
