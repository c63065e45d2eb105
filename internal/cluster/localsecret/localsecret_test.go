package localsecret

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestConcurrentLoadsShareOneSecret(t *testing.T) {
	seen := map[string]bool{}
	for range 5 {
		state := filepath.Join(t.TempDir(), "state")
		t.Setenv("XDG_STATE_HOME", state)
		var wg sync.WaitGroup
		got := make([]Secret, 8)

		for i := range got {
			data := t.TempDir()
			wg.Go(func() {
				var err error
				if got[i], err = Load(data); err != nil {
					t.Error(err)
				}
			})
		}

		wg.Wait()
		for _, s := range got {
			if want := (Secret{got[0].Value, filepath.Join(state, "cohort", "cluster-secret"), true}); s != want {
				t.Fatalf("got %+v, want %+v", s, want)
			}
		}

		if files, _ := os.ReadDir(filepath.Dir(got[0].Path)); len(files) != 1 {
			t.Errorf("files in the state directory: %v", files)
		}
		if seen[got[0].Value] {
			t.Error("two state directories have the same secret")
		}
		seen[got[0].Value] = true
	}
}

func TestLoadFallsBackToDataDirectory(t *testing.T) {
	unwritable := filepath.Join(t.TempDir(), "file") // permissions would not stop root
	must(t, os.WriteFile(unwritable, nil, 0o600))
	for _, state := range []string{"", unwritable} {
		data := filepath.Join(t.TempDir(), "data")
		s, err := load(state, data, os.Geteuid())
		if err != nil || s.Shared || s.Path != filepath.Join(data, fileName) {
			t.Fatalf("got %+v, %v", s, err)
		}
		if again, err := load(t.TempDir(), data, os.Geteuid()); again != s {
			t.Errorf("once there is a state directory: got %+v, %v; want %+v", again, err, s)
		}
	}

	shared := t.TempDir()
	must(t, os.Chmod(shared, 0o777|os.ModeSticky))
	if s, err := load("", shared, os.Geteuid()); err == nil {
		t.Errorf("created %s in a shared directory", s.Path)
	}
}

func TestLoadRefusesUnsafeFile(t *testing.T) {
	uid := os.Geteuid()
	for _, c := range []struct {
		want   string
		uid    int
		change func(path string) error
	}{
		{"belongs to user", uid + 1, func(string) error { return nil }},
		{"mode 0640", uid, func(path string) error { return os.Chmod(path, 0o640) }},
		{"mode 0602", uid, func(path string) error { return os.Chmod(path, 0o602) }},
		{"does not contain a secret", uid, func(path string) error { return os.Truncate(path, 0) }},
		{"does not contain a secret", uid, func(path string) error { return os.WriteFile(path, make([]byte, 44), 0o600) }},
		{"cannot be opened", uid, func(path string) error {
			must(t, os.Rename(path, path+".target"))
			return os.Symlink(path+".target", path)
		}},
		{"not a regular file", uid, func(path string) error {
			must(t, os.Remove(path))
			return unix.Mkfifo(path, 0o600)
		}},
	} {
		state, data := t.TempDir(), t.TempDir()
		s, err := load(state, data, uid)
		must(t, err)
		must(t, c.change(s.Path))
		if _, err := load(state, data, c.uid); err == nil || !strings.Contains(err.Error(), c.want) || !strings.Contains(err.Error(), s.Path) {
			t.Errorf("got %v, want an error with %q and the path", err, c.want)
		}
	}
}

func TestStateDirBelongsToUser(t *testing.T) {
	uid := os.Geteuid()
	xdg, home, account, tmp := t.TempDir(), t.TempDir(), t.TempDir(), t.TempDir()
	must(t, os.Chmod(tmp, 0o777|os.ModeSticky))
	const state = "/.local/state"

	for name, c := range map[string]struct {
		uid             int
		xdg, home, want string
	}{
		"XDG_STATE_HOME":         {uid, xdg + "/new", home, xdg + "/new"},
		"HOME":                   {uid, "", home, home + state},
		"relative paths":         {uid, "state", ".", account + state},
		"no environment":         {uid, "", "", account + state},
		"HOME does not exist":    {uid, "", home + "/none", ""},
		"shared directories":     {uid, tmp + "/state", tmp, account + state},
		"those of another user ": {uid + 1, xdg, home, ""},
	} {
		env := map[string]string{"XDG_STATE_HOME": c.xdg, "HOME": c.home}
		if got := stateDir(c.uid, func(k string) string { return env[k] }, func(int) string { return account }); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
