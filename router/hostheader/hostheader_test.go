package hostheader

import (
	"net"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// FuzzParse compares Parse with a regular expression for the grammar, and its result with that of net/url.
func FuzzParse(f *testing.F) {
	for _, seed := range []string{"", "A_b.c.:80", "a:1:2", "a..", "[::A]:1", "[a]", "[::1%a]", "[1.2.3.4]", "a:65536", ":1", "\u212a"} {
		f.Add(seed)
	}
	grammar := regexp.MustCompile(`^(?:[\w-]+(?:\.[\w-]+)*\.?|\[(.*:.*)\])(?::(\d+))?$`)

	f.Fuzz(func(t *testing.T, value string) {
		want := value == ""
		if m := grammar.FindStringSubmatch(value); m != nil {
			port, err := strconv.Atoi("0" + m[2])
			want = err == nil && port <= 65535 && (m[1] == "" || net.ParseIP(m[1]) != nil)
		}

		host, ok := Parse(value)
		if ok != want {
			t.Fatalf("Parse(%q) reports %t, want %t", value, ok, want)
		}
		if name := (&url.URL{Host: value}).Hostname(); ok && host != strings.ToLower(strings.TrimSuffix(name, ".")) {
			t.Fatalf("Parse(%q) = %q, but net/url reads %q", value, host, name)
		}
	})
}
