//go:build integration

package router

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// The expected results agree with tcpdmatch, the TCP Wrappers test tool.
func TestHostsAccessMatchesTcpdmatch(t *testing.T) {
	tcpdmatch := testenv.RequireProgram(t, "tcpdmatch")
	for _, tt := range hostsCases {
		if tt.addr == "unix:" || tt.addr == "nonsense" || strings.Contains(tt.name, "name") || strings.Contains(tt.name, "user") {
			continue // tcpdmatch resolves host and user names
		}
		dir := t.TempDir()
		os.WriteFile(filepath.Join(dir, "hosts.allow"), []byte(tt.allow), 0o644)
		os.WriteFile(filepath.Join(dir, "hosts.deny"), []byte(tt.deny), 0o644)
		os.WriteFile(filepath.Join(dir, "inetd.conf"), []byte("uwsgi stream tcp nowait root /usr/sbin/tcpd uwsgi\n"), 0o644)
		cmd := exec.Command(tcpdmatch, "-d", "-i", "inetd.conf", "uwsgi", tt.addr)
		cmd.Dir = dir
		out, _ := cmd.CombinedOutput()
		if granted := strings.Contains(string(out), "granted"); granted != tt.want {
			t.Errorf("%s: tcpdmatch granted=%v for %s, want %v:\n%s", tt.name, granted, tt.addr, tt.want, out)
		}
	}
}
