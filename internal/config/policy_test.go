package config

import (
	"cmp"
	"os"
	"reflect"
	"strings"
	"testing"
)

func writeReloadFile(t *testing.T, name, text string) {
	t.Helper()
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func loadForReload(t *testing.T, lines string) *Config {
	t.Helper()
	writeReloadFile(t, "node.ini", "[cohort]\n"+lines+"\n")
	c, err := Load("node.ini", nil, os.LookupEnv)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestEveryOptionIsSwappedOrInBaseDigest(t *testing.T) {
	t.Chdir(t.TempDir())
	const common = "limit = name=a,rate=1/s\n"
	running := loadForReload(t, common)
	samples := map[string]string{
		"limit": "name=b,rate=1/s", "limit-plan": "a name=pro,rate=2/s", "trusted-proxies": "10.0.0.0/8",
	}

	ld := newLoader(os.LookupEnv)
	digestOf := func(name, value string) Digest {
		ld.config.Options = nil
		ld.recordSettings([]entry{{key: name, value: value}})
		return ld.config.BaseDigest()
	}

	for _, o := range ld.optionTable {
		switch {
		case o.group == groupLanguage, o.noOp: // they only produce other options, or have no effect
		case !o.policy:
			if got := digestOf(o.name, "1").Difference(digestOf(o.name, "2")); got != "option "+o.name {
				t.Errorf("%s is not swapped, and the digests differ in %q", o.name, got)
			}
		default:
			loaded := loadForReload(t, common+o.name+" = "+cmp.Or(samples[o.name], "200 log:x"))
			if got := running.BaseDigest().Difference(loaded.BaseDigest()); got != "" {
				t.Errorf("%s changes %s", o.name, got)
			}
			swapped, err := running.WithPolicy(loaded.Policy())
			if err != nil {
				t.Fatal(err)
			}
			swapped.FileContents = loaded.FileContents
			swapped.Notices = loaded.Notices
			if !reflect.DeepEqual(swapped, loaded) {
				t.Errorf("%s: a swap and a start result in different configurations", o.name)
			}
		}
	}
}

func TestBaseDigestCoversFileContentsButNotPositions(t *testing.T) {
	for lines, prefix := range map[string]string{
		"api = 127.0.0.1:9\napi-token-file = dir/F":           "admin:",
		"cluster-secret-file = dir/F":                         "",
		"envdir = dir":                                        "",
		"mime-file = dir/F":                                   "text/plain ",
		"cache2 = name=c,items=9\nload-file-in-cache = dir/F": "",
	} {
		t.Chdir(t.TempDir())
		if err := os.Mkdir("dir", 0o700); err != nil {
			t.Fatal(err)
		}

		writeReloadFile(t, "dir/F", prefix+strings.Repeat("0123456789abcdef", 3))
		before := loadForReload(t, lines).BaseDigest()
		if got := before.Difference(loadForReload(t, "route-run = log:x\n"+lines).BaseDigest()); got != "" {
			t.Errorf("%s: a new rule changes %s", lines, got)
		}

		writeReloadFile(t, "dir/F", prefix+strings.Repeat("fedcba9876543210", 3))
		if before.Difference(loadForReload(t, lines).BaseDigest()) == "" {
			t.Errorf("%s: the digest ignores the file", lines)
		}
	}
}
