package config

import (
	"slices"
	"strings"
	"testing"
)

func TestForwardToTrustingListenerIsUnsafeIfPublic(t *testing.T) {
	const member = "\ncluster = 10.0.0.1:7400\ncluster-join = 10.0.0.2:7400\ncluster-expect = 2\ncluster-secret = " + testSecret
	for lines, want := range map[string]string{
		"http = :8080\ntrusted-proxies = 127.0.0.1":                   "node address 127.0.0.1, so clients of the forward can forge X-Forwarded-For",
		"http = 10.0.0.1:8080\ntrusted-proxies = 10.0.0.0/8" + member: "node address 10.0.0.1",
		"http = :8080\ntrusted-proxies = 10.0.0.2" + member:           "node address 10.0.0.2",
		"socket = 127.0.0.1:8080":                                     "trusts every peer",
		"http = :8080\nenable-proxy-protocol = yes":                   "PROXY protocol",
		"cache2 = name=c,items=9\nmemcached-socket = 127.0.0.1:8080":  "can read and change the cache",
		"http = :8080": "",
		"http = :8081\ntrusted-proxies = 127.0.0.1":                        "",
		"http = :8080\ntrusted-proxies = 127.0.0.1" + member:               "",
		"http = 127.0.0.1:8080\ntrusted-proxies = 10.0.0.0/8" + member:     "",
		"http = :8080\ntrusted-proxies = 192.0.2.7,unix,10.0.0.3" + member: "",
	} {
		for host, isPublic := range map[string]bool{"": true, "[::]": true, "203.0.113.1": true, "10.0.0.1": false, "127.0.0.1": false} {
			c, err := loadInDir(t, "legion = web 1\nlegion-forward = web "+host+":8000 8080\n"+lines, nil)
			if err != nil {
				t.Fatal(err)
			}

			got, other := slices.Clone(c.Notices), unsafeTexts(c)
			if isPublic {
				got, other = other, got
			}
			isOther := func(text string) bool { return !strings.HasPrefix(text, "node.ini:3: legion-forward: port 8080") }
			text := strings.Join(slices.DeleteFunc(got, isOther), "\n")
			if !strings.Contains(text, want) || (want == "" && text != "") || len(slices.DeleteFunc(other, isOther)) > 0 {
				t.Errorf("%q on %q: notices %q, unsafe %q, want %q", lines, host, c.Notices, c.Unsafe, want)
			}
		}
	}
}
