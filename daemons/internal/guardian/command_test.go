package guardian

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestCommandArgvUsesShellOnlyWhenNeeded(t *testing.T) {
	find := func(name string) string {
		if name == "memcached" || name == "echo" {
			return "/usr/bin/" + name
		}
		if strings.HasPrefix(name, "/opt/") {
			return name
		}
		return ""
	}

	for line, want := range map[string][]string{
		"memcached -p 11211":                {"/usr/bin/memcached", "memcached", "-p", "11211"},
		"  memcached\t-v ":                  {"/usr/bin/memcached", "memcached", "-v"},
		"/opt/x --a=b":                      {"/opt/x", "/opt/x", "--a=b"},
		"memcached -p $PORT":                {"/bin/sh", "sh", "-c", "exec memcached -p $PORT"},
		`memcached -p "1 2"`:                {"/bin/sh", "sh", "-c", `exec memcached -p "1 2"`},
		"memcached >/tmp/x 2>&1":            {"/bin/sh", "sh", "-c", "exec memcached >/tmp/x 2>&1"},
		"memcached; true":                   {"/bin/sh", "sh", "-c", "memcached; true"},
		"memcached &":                       {"/bin/sh", "sh", "-c", "memcached &"},
		"memcached | cat":                   {"/bin/sh", "sh", "-c", "memcached | cat"},
		"memcached -p $(cat /etc/port)":     {"/bin/sh", "sh", "-c", "memcached -p $(cat /etc/port)"},
		"exec memcached -u nobody":          {"/bin/sh", "sh", "-c", "exec memcached -u nobody"},
		"PORT=1 memcached":                  {"/bin/sh", "sh", "-c", "PORT=1 memcached"},
		"cd /srv":                           {"/bin/sh", "sh", "-c", "cd /srv"},
		"no-such-program -x":                {"/bin/sh", "sh", "-c", "no-such-program -x"},
		"echo one\necho two":                {"/bin/sh", "sh", "-c", "echo one\necho two"},
		"while :; do memcached; done":       {"/bin/sh", "sh", "-c", "while :; do memcached; done"},
		`echo "a;b"`:                        {"/bin/sh", "sh", "-c", `echo "a;b"`},
		"memcached -s ~/sock # the comment": {"/bin/sh", "sh", "-c", "exec memcached -s ~/sock # the comment"},
	} {
		t.Run(line, func(t *testing.T) {
			path, args := commandArgv(line, find)
			if diff := cmp.Diff(want, append([]string{path}, args...)); diff != "" {
				t.Errorf("commandArgv(%q): -want +got\n%s", line, diff)
			}
		})
	}
}

func TestLookPathFindsOnlyExecutableFiles(t *testing.T) {
	dir := t.TempDir()
	os.WriteFile(filepath.Join(dir, "yes"), nil, 0o755)
	os.WriteFile(filepath.Join(dir, "no"), nil, 0o644)
	os.Mkdir(filepath.Join(dir, "dir"), 0o755)
	for name, want := range map[string]string{
		"yes": filepath.Join(dir, "yes"), "no": "", "dir": "", "nothing": "", "": "",
		filepath.Join(dir, "yes"): filepath.Join(dir, "yes"), filepath.Join(dir, "no"): "",
	} {
		if got := lookPath(name, ":/nonexistent:"+dir); got != want {
			t.Errorf("lookPath(%q) = %q, want %q", name, got, want)
		}
	}
}

// A command line is either split exactly as the shell would split it, or passed to the shell intact.
func FuzzCommandArgv(f *testing.F) {
	for _, line := range []string{"memcached -p 1", "a=b c", "sh -c 'x y'", "x;y", "x >&2", "\n", "x\\ y", "echo a\u00a0b", "exec 'a'"} {
		f.Add(line)
	}

	f.Fuzz(func(t *testing.T, line string) {
		path, args := commandArgv(line, func(name string) string {
			if strings.Contains(name, "=") {
				return ""
			}
			return "/usr/bin/" + name
		})

		if len(args) == 0 || path == "" {
			t.Fatalf("commandArgv(%q) = %q, %q", line, path, args)
		}
		if path != "/bin/sh" || args[0] != "sh" {
			if strings.ContainsAny(line, shellMetachars) || strings.Join(args, "") != strings.NewReplacer(" ", "", "\t", "").Replace(line) {
				t.Errorf("commandArgv(%q) = %q, %q", line, path, args)
			}
		} else if len(args) == 3 && args[1] == "-c" && args[2] != line && args[2] != "exec "+line {
			t.Errorf("commandArgv(%q) passes %q to the shell", line, args[2])
		}
	})
}
