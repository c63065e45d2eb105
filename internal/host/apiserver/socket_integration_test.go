//go:build integration

package apiserver

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
)

// The listener rejects another user even if the socket's mode allows everyone. The test needs root.
func TestListenerRejectsOtherUsers(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "switching users requires root")
	}
	base, err := os.MkdirTemp("/tmp", "api-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(base) })

	serveIn(t, base, &fakeNode{})
	path := filepath.Join(base, api.SocketName)
	for name, mode := range map[string]os.FileMode{base: 0o755, path: 0o666} {
		if err := os.Chmod(name, mode); err != nil {
			t.Fatal(err)
		}
	}

	for uid, want := range map[int]string{0: "HTTP/1.0 200", 65534: ""} {
		got, err := getStatusAsUser(uid, path)
		if err != nil || !strings.HasPrefix(got, want) || want == "" && got != "" {
			t.Errorf("user %d got %q, %v, want %q", uid, got, err, want)
		}
	}

	if err := os.Chmod(path, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := getStatusAsUser(65534, path); !errors.Is(err, unix.EACCES) {
		t.Errorf("connecting as user 65534 to a socket with mode 0600 = %v, want EACCES", err)
	}
}
