package router

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// writeHostsFiles writes hosts.allow and hosts.deny and returns the action arguments that refer to them.
func writeHostsFiles(t *testing.T, allow, deny string) (keys string) {
	t.Helper()
	dir := t.TempDir()
	for _, f := range [][2]string{{"allow", allow}, {"deny", deny}} {
		if err := os.WriteFile(filepath.Join(dir, f[0]), []byte(f[1]), 0o644); err != nil {
			t.Fatal(err)
		}
		keys += "," + f[0] + "=" + filepath.Join(dir, f[0])
	}
	return keys
}

// hostsCases lists access files, a client address, and whether the client is allowed.
var hostsCases = []struct {
	name, allow, deny string
	addr              string
	want              bool
}{
	{"no rules", "", "", "10.0.0.1", true},
	{"all denied", "", "ALL: ALL\n", "10.0.0.1", false},
	{"allow comes first", "uwsgi: 10.\n", "ALL: ALL\n", "10.0.0.1", true},
	{"a prefix ends in a dot", "uwsgi: 10.\n", "ALL: ALL\n", "101.0.0.1", false},
	{"another daemon", "sshd: 10.\n", "ALL: ALL\n", "10.0.0.1", false},
	{"several daemons", "sshd, uwsgi: 10.\n", "ALL: ALL\n", "10.0.0.1", true},
	{"whole address", "uwsgi: 10.0.0.1\n", "ALL: ALL\n", "10.0.0.1", true},
	{"whole address, other", "uwsgi: 10.0.0.1\n", "ALL: ALL\n", "10.0.0.11", false},
	{"mask", "uwsgi: 10.1.0.0/255.255.0.0\n", "ALL: ALL\n", "10.1.2.3", true},
	{"mask, other", "uwsgi: 10.1.0.0/255.255.0.0\n", "ALL: ALL\n", "10.2.2.3", false},
	{"length", "uwsgi: 10.1.0.0/16\n", "ALL: ALL\n", "10.1.2.3", true},
	{"length, host bits set", "uwsgi: 10.1.2.3/16\n", "ALL: ALL\n", "10.1.2.3", false},
	{"IPv6", "uwsgi: [fe80::]/10\n", "ALL: ALL\n", "fe80::1", true},
	{"IPv6 alone", "uwsgi: [::1]\n", "ALL: ALL\n", "::1", true},
	{"IPv6, other", "uwsgi: [fe80::]/10\n", "ALL: ALL\n", "::1", false},
	{"IPv4 as IPv6", "", "uwsgi: 10.0.0.1\n", "::ffff:10.0.0.1", false},
	{"IPv4 as IPv6, prefix", "", "uwsgi: 10.\n", "::ffff:10.0.0.1", false},
	{"IPv4 as IPv6, length", "", "uwsgi: 10.0.0.0/8\n", "::ffff:10.0.0.1", false},
	{"IPv4 as IPv6, other", "", "uwsgi: 10.\n", "::ffff:11.0.0.1", true},
	{"except", "uwsgi: ALL EXCEPT 10.\n", "ALL: ALL\n", "10.0.0.1", false},
	{"except, not that", "uwsgi: ALL EXCEPT 10.\n", "ALL: ALL\n", "11.0.0.1", true},
	{"except twice", "uwsgi: ALL EXCEPT 10. EXCEPT 10.0.0.1\n", "ALL: ALL\n", "10.0.0.1", true},
	{"except a daemon", "ALL EXCEPT uwsgi: ALL\n", "ALL: ALL\n", "10.0.0.1", false},
	{"wildcards", "uwsgi: 10.*.1\n", "ALL: ALL\n", "10.0.0.1", true},
	{"wildcards, other", "uwsgi: 10.?.1\n", "ALL: ALL\n", "10.0.0.1", false},
	{"comment and blank lines", "# uwsgi: ALL\n\n  \n", "ALL: ALL\n", "10.0.0.1", false},
	{"long line", "uwsgi: \\\n10.\n", "ALL: ALL\n", "10.0.0.1", true},
	{"names are never known", "uwsgi: .example.com KNOWN LOCAL\n", "ALL: ALL\n", "10.0.0.1", false},
	{"unknown names", "uwsgi: UNKNOWN\n", "ALL: ALL\n", "10.0.0.1", true},
	{"option deny", "uwsgi: 10.: deny\n", "", "10.0.0.1", false},
	{"option allow", "", "uwsgi: 10.: allow\nALL: ALL\n", "10.0.0.1", true},
	{"harmless option", "uwsgi: 10.: severity auth.info : allow\n", "ALL: ALL\n", "10.0.0.1", true},
	{"a user", "uwsgi: ALL@10.\n", "ALL: ALL\n", "10.0.0.1", true},
	{"a known user", "uwsgi: KNOWN@10.\n", "ALL: ALL\n", "10.0.0.1", false},
	{"unix socket", "uwsgi: 10.\n", "ALL: ALL\n", "unix:", false},
	{"no address at all", "", "uwsgi: 10.\n", "nonsense", true},
}

func TestHostsAccessAllowsAndDenies(t *testing.T) {
	for _, tt := range hostsCases {
		keys := writeHostsFiles(t, tt.allow, tt.deny)
		rt := mustCompile(t, Builtins(), "route = ^/(.*)$ setremoteaddr:$1", "route-run = access:action=hosts"+keys, "route-run = return:200")
		want := map[bool]string{true: "200 OK", false: "403 Forbidden"}[tt.want]
		w := get(rt, "/"+tt.addr)
		if got := fmt.Sprintf("%d %s", w.Code, w.Body); got != want {
			t.Errorf("%s: %s: got %s, want %s", tt.name, tt.addr, got, want)
		}
	}
}

func TestHostsAccessRejectsInvalidFiles(t *testing.T) {
	for text, want := range map[string]string{
		"uwsgi 10.\n":            "line 1: \"uwsgi 10.\" has no colon",
		"\nuwsgi: \n":            "line 2: empty daemon or client list",
		"uwsgi: 10.: spawn rm\n": `unsupported option "spawn"`,
		"uwsgi@h: ALL\n":         "daemon patterns with @",
		"uwsgi: 10.0.0.0/x\n":    "is not a network",
		"uwsgi: 10.0.0.0/33\n":   "is not a network",
		"uwsgi: [fe80]\n":        "is not an address",
		"uwsgi: @net\n":          "netgroups are not supported",
		"uwsgi: /no/such/file\n": "client list files are not supported",
		"uwsgi: ALL EXCEPT\n":    "empty daemon or client list",
		"uwsgi: ALL \\\n":        "end of file after backslash",
	} {
		_, err := Compile(parseRules(t, "route-run = access:action=hosts"+writeHostsFiles(t, text, "")), Builtins(), discardLogger)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("hosts.allow %q: %v, want ...%s", text, err, want)
		}
	}
}

// A change to the files applies to the next request. A file that becomes invalid rejects all clients.
func TestHostsAccessReloadsChangedFiles(t *testing.T) {
	keys := writeHostsFiles(t, "", "")
	file := keys[strings.LastIndex(keys, "=")+1:]
	rt := mustCompile(t, Builtins(), "route-run = access:action=hosts"+keys, "route-run = return:200")
	for _, tt := range []struct {
		text string
		want int
	}{{"", 200}, {"ALL: ALL\n", 403}, {"ALL: 11.\n", 200}, {"ALL: 192.\n", 403}, {"ALL 192.\n", 500}, {"ALL: 11.\n", 200}} {
		os.WriteFile(file, []byte(tt.text), 0o644)
		if got := get(rt, "/").Code; got != tt.want {
			t.Errorf("after writing %q the status is %d, want %d", tt.text, got, tt.want)
		}
	}

	os.Remove(file)
	if got := get(rt, "/").Code; got != 200 {
		t.Errorf("without the file the status is %d, want 200", got)
	}
}

func TestWatchedFileReloadsOnChange(t *testing.T) {
	file := filepath.Join(t.TempDir(), "f")
	reads := 0
	w := WatchFile(file, func(text []byte) (string, error) { reads++; return string(text), nil })
	if _, err := w.Value(); !os.IsNotExist(err) {
		t.Errorf("Value() of no file = %v", err)
	}

	os.WriteFile(file, []byte("one"), 0o644)
	for deadline := time.Now().Add(10 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		before := reads
		if got, err := w.Value(); got != "one" || err != nil {
			t.Fatalf("Value() = %q, %v, want one", got, err)
		}

		if reads == before {
			break // the file is now old enough to be cached
		}
		if time.Now().After(deadline) {
			t.Fatal("an unchanged file is reloaded on every call")
		}
	}

	os.WriteFile(file, []byte("two"), 0o644)
	if got, err := w.Value(); got != "two" || err != nil {
		t.Errorf("Value() = %q, %v, want two at once", got, err)
	}

	for i := range 200 { // writes of equal size, some within the same timestamp tick
		want := fmt.Sprint(100 + i)
		os.WriteFile(file, []byte(want), 0o644)
		if got, _ := w.Value(); got != want {
			t.Fatalf("Value() = %q, want %s", got, want)
		}
	}
}

func FuzzHosts(f *testing.F) {
	for _, tt := range hostsCases {
		f.Add(tt.allow+tt.deny, tt.addr)
	}

	f.Fuzz(func(t *testing.T, text, addr string) {
		if strings.Contains(text, "/") && !strings.Contains(text, "0/") {
			return // skip patterns that refer to files
		}
		file, err := parseHosts([]byte(text))
		if err != nil {
			return
		}

		for _, rule := range file {
			rule.clients.matches(func(item string) bool { return clientMatch(item, addr) })
		}
	})
}
