package pathutil

import (
	"errors"
	"os"
	"testing"
)

func TestProtectedContainsFileReplacedAfterOpen(t *testing.T) {
	t.Chdir(t.TempDir())
	var p Protected
	p.Add("secret")

	for name, want := range map[string]bool{"secret": true, "public": false} {
		if err := errors.Join(os.WriteFile(name, nil, 0o600), os.WriteFile("new", nil, 0o600)); err != nil {
			t.Fatal(err)
		}
		f, err := os.Open(name)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()

		info, err := f.Stat()
		if err := errors.Join(err, os.Rename("new", name)); err != nil {
			t.Fatal(err)
		}
		if got := p.Contains(f, info); got != want {
			t.Errorf("Contains(%s) = %v, want %v", name, got, want)
		}
	}
}

func TestProtectedContainsProcessFiles(t *testing.T) {
	if !new(Protected).ContainsPath("/proc/self/environ") {
		t.Error("the environment is not protected")
	}
}
