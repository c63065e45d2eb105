package config

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cohortd/cohort/internal/gateway"
)

// loadLines loads lines as the contents of a [uwsgi] section.
func loadLines(t *testing.T, lines string) (*Config, error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "app.ini")
	if err := os.WriteFile(path, []byte("[uwsgi]\n"+lines), 0o600); err != nil {
		t.Fatal(err)
	}
	return Load(path, nil, func(string) (string, bool) { return "", false })
}

func TestSocketOptions(t *testing.T) {
	ini := "socket = 127.0.0.1:3031\nuwsgi-socket = app.sock\nhttp = /run/h\nhttp-socket = :80\n"
	for more, want := range map[string]gateway.Config{
		"chmod-socket = 660\nchown-socket = root:0\n": {SocketMode: 0o660, SocketOwner: &gateway.Owner{}, Listen: []gateway.ListenerConfig{
			{Addr: "127.0.0.1:3031", Protocol: gateway.ProtocolUWSGI}, {Addr: "app.sock", Protocol: gateway.ProtocolUWSGI}, {Addr: "/run/h"}, {Addr: ":80"},
		}},
		"chmod\nabstract-socket = true\nprotocol = http\n": {SocketMode: 0o666, Listen: []gateway.ListenerConfig{
			{Addr: "127.0.0.1:3031"}, {Addr: "@app.sock"}, {Addr: "@/run/h"}, {Addr: ":80"},
		}},
	} {
		c, err := loadLines(t, ini+more)
		if err != nil {
			t.Errorf("Load of %q = %v", more, err)
			continue
		}

		for i := range c.Gateway.Listen {
			c.Gateway.Listen[i].Where = ""
		}
		got := gateway.Config{SocketMode: c.Gateway.SocketMode, SocketOwner: c.Gateway.SocketOwner, Listen: c.Gateway.Listen}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("Load of %q (-want +got):\n%s", more, diff)
		}
	}

	if c, err := loadLines(t, ini+"allowed-modifiers = 0, 9,35\n"); err != nil || !slices.Equal(c.Gateway.AllowedModifiers, []uint8{0, 9, 35}) {
		t.Errorf("allowed-modifiers = %v, %v", c.Gateway.AllowedModifiers, err)
	}
	for _, bad := range []string{"allowed-modifiers = 0,256", "allowed-modifiers = ", "sni-dir = /nowhere", "chmod-socket = 999", "chmod-socket = 0", "chown-socket = no one", "protocol = fcgi", "socket = 3031"} {
		if _, err := loadLines(t, bad+"\n"); err == nil {
			t.Errorf("%s was accepted, want an error", bad)
		}
	}
}

// A uwsgi socket trusts its peers, so an address that other hosts can reach produces a notice.
func TestRemotelyReachableSocketProducesNotice(t *testing.T) {
	for lines, want := range map[string]int{
		"socket = :3031\n": 1, "socket = 192.0.2.1:3031\n": 1, "socket = 127.0.0.1:3031\n": 0, "socket = [::1]:3031\n": 0, "socket = localhost:3031\n": 0, "socket = /run/s\n": 0,
		"socket = :3031\nprotocol = http\n": 0,
	} {
		if c, err := loadLines(t, lines); err != nil || len(c.Notices) != want {
			t.Errorf("%q: %v, notices %q, want %d", lines, err, c.Notices, want)
		}
	}
}

// Existing uWSGI files often set both buffer sizes. The larger one applies.
func TestLargerHeaderBufferSizeWins(t *testing.T) {
	for lines, want := range map[string]int{"buffer-size = 8192\nhttp-buffer-size = 32768\n": 32768, "http-buffer-size = 8192\nbuffer-size = 32768\n": 32768, "http-buffer-size = 8K\n": 8192} {
		if c, err := loadLines(t, lines); err != nil || c.Gateway.MaxHeaderBytes != want {
			t.Errorf("%q: %d, %v, want %d", lines, c.Gateway.MaxHeaderBytes, err, want)
		}
	}
}
