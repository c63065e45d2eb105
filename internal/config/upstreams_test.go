package config

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestDefaultProtocolOfUpstreams(t *testing.T) {
	for _, tc := range []struct{ file, flag, want string }{
		{"[cohort]\nhttp-to = web:8000", "", "http:web:8000"},
		{"[cohort]\nhttp-fallback = /run/web.sock", "", "http:/run/web.sock"},
		{"[cohort]\nhttp-to = fcgi:web:8000", "", "fcgi:web:8000"},
		{"[cohort]\nhttp-to = web:8000,5,0", "", "uwsgi:web:8000,5,0"},
		{"[cohort]\nfastrouter-to = web:8000", "", "uwsgi:web:8000"},
		{"[cohort]\nini = :more\n[more]\nhttp-to = web:8000", "", "http:web:8000"},
		{"[cohort]", "--http-to=web:8000", "http:web:8000"},
		{"[uwsgi]\nmaster = true", "--http-to=web:8000", "uwsgi:web:8000"},
		{"[uwsgi]\nhttp-to = web:8000", "", "uwsgi:web:8000"},
		{"[uwsgi]\nini = :more\n[more]\nhttp-to = web:8000", "", "uwsgi:web:8000"},
		{"[uwsgi]\nweb = web:8000\nhttp-fallback = %(web)", "", "uwsgi:web:8000"},
		{"[uwsgi]\nweb = http:web:8000\nhttp-to = %(web)", "", "http:web:8000"},
	} {
		noEnv := func(string) (string, bool) { return "", false }
		path := filepath.Join(t.TempDir(), "node.ini")
		load := func(text string, flags ...string) *Config {
			if err := os.WriteFile(path, []byte(text+"\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			c, err := Load(path, flags, noEnv)
			if err != nil {
				t.Fatalf("%q: %v", text, err)
			}
			return c
		}

		check := func(step string, c *Config) {
			if got := slices.Concat(c.Gateway.HTTPTo, c.Gateway.HTTPFallback); len(got) != 1 || got[0].Target != tc.want {
				t.Errorf("%q %s, %s: upstreams %v, want %s", tc.file, tc.flag, step, got, tc.want)
			}
		}

		c := load(tc.file, strings.Fields(tc.flag)...)
		check("loaded", c)

		swapped, err := c.WithPolicy(c.Policy())
		if err != nil {
			t.Fatal(err)
		}
		check("after a swap", swapped)

		if tc.flag == "" {
			converted, err := Convert(path, noEnv)
			if err != nil || len(converted.Errors) > 0 {
				t.Fatalf("convert %q: %+v, %v", tc.file, converted, err)
			}
			check("converted", load(converted.Text))
		}

		var written strings.Builder
		c.WriteOptions(&written, true)
		check("written", load(written.String()))
	}
}

func TestConvertReportsMountThatJoinsPool(t *testing.T) {
	path := filepath.Join(t.TempDir(), "node.ini")
	text := "[uwsgi]\nmount = /a=http:web:1\nmount = /b=http:web:2\nmount = /a/=http:web:3\n"
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	converted, err := Convert(path, func(string) (string, bool) { return "", false })
	if err != nil {
		t.Fatal(err)
	}

	remarks := slices.DeleteFunc(converted.Remarks, func(r Remark) bool { return r.Option != "mount" })
	if len(remarks) != 1 || remarks[0].Line != 4 || remarks[0].Action != "review" {
		t.Errorf("remarks = %+v, want a review of line 4", remarks)
	}
}
