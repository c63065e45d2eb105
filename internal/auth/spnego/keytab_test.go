package spnego

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/auth"
)

// rawEntry encodes a keytab entry, with or without the 32-bit kvno.
func rawEntry(short uint8, long []byte) []byte {
	entry := []byte("\x00\x02\x00\x01R\x00\x04HTTP\x00\x01h\x00\x00\x00\x01\x00\x00\x00\x00")
	entry = append(entry, short)
	entry = append(entry, "\x00\x11\x00\x10kkkkkkkkkkkkkkkk"...)
	entry = append(entry, long...)
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(entry))), entry...)
}

func TestParseKeytab(t *testing.T) {
	header := []byte{5, 2}
	hole := append([]byte{0xff, 0xff, 0xff, 0xfb}, "gone!"...)
	one := keytabEntry{realm: "R", name: []string{"HTTP", "h"}, kvno: 7, key: encryptionKey{17, bytes.Repeat([]byte("k"), 16)}}
	long := one
	long.kvno = 263
	join := func(parts ...[]byte) []byte { return bytes.Join(append([][]byte{header}, parts...), nil) }

	for name, tt := range map[string]struct {
		text []byte
		want []keytabEntry
		bad  bool
	}{
		"empty":                   {text: header},
		"one":                     {text: join(rawEntry(7, nil)), want: []keytabEntry{one}},
		"a long version":          {text: join(rawEntry(7, []byte{0, 0, 1, 7})), want: []keytabEntry{long}},
		"a long version of 0":     {text: join(rawEntry(7, []byte{0, 0, 0, 0})), want: []keytabEntry{one}},
		"trailing flags":          {text: join(rawEntry(7, []byte{0, 0, 1, 7, 0, 0, 0, 0})), want: []keytabEntry{long}},
		"a hole":                  {text: join(hole, rawEntry(7, nil), hole), want: []keytabEntry{one}},
		"a hole to the end":       {text: join(rawEntry(7, nil), []byte{0xff, 0xff, 0, 0, 1}), want: []keytabEntry{one}},
		"entry being written":     {text: join(rawEntry(7, nil), []byte{0, 0, 0, 0}, rawEntry(8, nil)), want: []keytabEntry{one}},
		"nothing":                 {bad: true},
		"another format":          {text: []byte{5, 1}, bad: true},
		"no keytab":               {text: []byte("# comment"), bad: true},
		"a length truncated":      {text: join([]byte{0, 0}), bad: true},
		"an entry truncated":      {text: join(rawEntry(7, nil)[:30]), bad: true},
		"a key truncated":         {text: join([]byte{0, 0, 0, 4, 0, 2, 0, 9}), bad: true},
		"a name truncated":        {text: join([]byte{0, 0, 0, 5, 0, 9, 0, 1, 'R'}), bad: true},
		"length past end of file": {text: join([]byte{0x7f, 0xff, 0xff, 0xff}), bad: true},
		"the smallest of holes":   {text: join([]byte{0x80, 0, 0, 0}, rawEntry(7, nil))},
	} {
		got, err := parseKeytab(tt.text)
		if !reflect.DeepEqual(got, tt.want) || (err != nil) != tt.bad {
			t.Errorf("%s: parseKeytab = %+v, %v, want %+v", name, got, err, tt.want)
		}
	}
}

// Keytab problems are reported at startup, and the errors contain no key material.
func TestKeytabIsValidatedAtStartup(t *testing.T) {
	weak, other, short := validEntry, validEntry, validEntry
	weak.enctype, other.service, short.service = 23, "HTTP/other", "HTTP"
	for name, tt := range map[string]struct {
		entries []testKeytabEntry
		mode    os.FileMode
		args    string
		want    string
	}{
		"good":                    {entries: []testKeytabEntry{validEntry}},
		"read by its group":       {entries: []testKeytabEntry{validEntry}, mode: 0o640},
		"world-readable":          {entries: []testKeytabEntry{validEntry}, mode: 0o604, want: "is world-readable or world-writable, so any local user can forge tickets; run chmod o-rw"},
		"world-writable":          {entries: []testKeytabEntry{validEntry}, mode: 0o602, want: "is world-readable or world-writable"},
		"without the service":     {entries: []testKeytabEntry{other, short}, want: `has no key for HTTP/localhost; it has keys for ["HTTP/other@TEST.LOCAL" "HTTP@TEST.LOCAL"]`},
		"any host":                {entries: []testKeytabEntry{other}, args: "HTTP"},
		"without any host":        {entries: []testKeytabEntry{short}, args: "HTTP", want: "has no key for HTTP/any host"},
		"with weak keys":          {entries: []testKeytabEntry{weak}, want: "no usable key for HTTP/localhost: rc4-hmac is too weak; set weak=rc4 to allow it"},
		"with weak keys, allowed": {entries: []testKeytabEntry{weak}, args: "HTTP@localhost,weak=rc4"},
		"of another service":      {entries: []testKeytabEntry{validEntry}, args: "imap@localhost", want: "has no key for imap/localhost"},
	} {
		path := writeKeytab(t, tt.entries...)
		if tt.mode != 0 {
			if err := os.Chmod(path, tt.mode); err != nil {
				t.Fatal(err)
			}
		}

		args := tt.args
		if args == "" {
			args = "HTTP@localhost"
		}
		_, err := newBackend(args+",keytab="+path, NewLocalReplayCache(), nil)
		if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: %v, want %q", name, err, tt.want)
		}
	}

	path := writeKeytab(t, validEntry)
	text, _ := os.ReadFile(path)
	os.WriteFile(path, text[:len(text)-3], 0o600)
	if _, err := newBackend("HTTP@localhost,keytab="+path, NewLocalReplayCache(), nil); !errors.Is(err, errKeytab) || bytes.Contains([]byte(err.Error()), text[30:40]) {
		t.Errorf("a damaged keytab gives %v", err)
	}
	if _, err := newBackend("HTTP@localhost,keytab="+path+".gone", NewLocalReplayCache(), nil); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("without a keytab it is %v", err)
	}
}

// A new keytab takes effect at once. Logins are Unavailable while the keytab is missing, malformed or world-readable.
func TestKeytabIsReloadedOnChange(t *testing.T) {
	path := writeKeytab(t, validEntry)
	b, err := newBackend("HTTP@localhost,keytab="+path, NewLocalReplayCache(), nil)
	if err != nil {
		t.Fatal(err)
	}

	newer := validEntry
	newer.version, newer.password = version+1, "changed"
	changed := func(f *testToken) {
		f.version, f.key = version+1, passwordKey(t, f.service, f.realm, "changed", 18)
	}

	check := func(when string, old, renewed auth.Outcome) {
		t.Helper()
		if got := authenticate(t, b, newTestToken(t).spnego()); got.Outcome != old {
			t.Errorf("%s, a ticket for the old key is %v: %s, want %v", when, got.Outcome, got.Reason, old)
		}
		if got := authenticate(t, b, newTestToken(t, changed).spnego()); got.Outcome != renewed {
			t.Errorf("%s, a ticket for the new key is %v: %s, want %v", when, got.Outcome, got.Reason, renewed)
		}
	}

	check("at first", auth.Accept, auth.Reject)
	replaceKeytab(t, path, validEntry, newer)
	check("with both keys", auth.Accept, auth.Accept)
	replaceKeytab(t, path, newer)
	check("with the new key", auth.Reject, auth.Accept)

	os.Chmod(path, 0o644)
	check("when world-readable", auth.Unavailable, auth.Unavailable)
	os.Chmod(path, 0o600)
	check("when private again", auth.Reject, auth.Accept)

	os.WriteFile(path, []byte("damaged"), 0o600)
	check("when it is damaged", auth.Unavailable, auth.Unavailable)
	os.Remove(path)
	check("without it", auth.Unavailable, auth.Unavailable)
	replaceKeytab(t, path, validEntry)
	check("when it is back", auth.Accept, auth.Reject)
}

// If the rule accepts any host, a ticket must still be encrypted with the key of the host that it names.
func TestKeysAreMatchedPerHost(t *testing.T) {
	other := validEntry
	other.service = "HTTP/other"
	b, err := newBackend("HTTP,keytab="+writeKeytab(t, validEntry, other), NewLocalReplayCache(), nil)
	if err != nil {
		t.Fatal(err)
	}

	for service, want := range map[string]auth.Outcome{"HTTP/localhost": auth.Accept, "HTTP/other": auth.Reject, "HTTP/third": auth.Reject} {
		got := authenticate(t, b, newTestToken(t, func(f *testToken) {
			f.service, f.key = service, passwordKey(t, "HTTP/localhost", realm, password, 18)
		}).spnego())
		if got.Outcome != want {
			t.Errorf("a ticket that names %s, with the key of localhost, is %+v", service, got)
		}
	}
}

// A service may have several keys with the same kvno, and all of them are tried.
func TestAllKeysWithSameKVNOAreTried(t *testing.T) {
	other := validEntry
	other.password = "another"
	b, err := newBackend("HTTP@localhost,keytab="+writeKeytab(t, other, validEntry), NewLocalReplayCache(), nil)
	if err != nil {
		t.Fatal(err)
	}
	if got := authenticate(t, b, newTestToken(t).spnego()); got.Outcome != auth.Accept {
		t.Errorf("a ticket for the second key is %+v", got)
	}
}
