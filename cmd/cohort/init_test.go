package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/config"
)

func TestParseInitNodes(t *testing.T) {
	for _, tt := range []struct {
		nodes, hosts string
		port         int
		error        string
	}{
		{nodes: "10.0.0.1, Web-2.example.com,3a:7400", hosts: "10.0.0.1 web-2.example.com 3a", port: 7400},
		{nodes: "fd00::1,[FD00:0::2],[fd00::3]:7400", hosts: "fd00::1 fd00::2 fd00::3", port: 7400},
		{nodes: "a:7500,[fd00::2]:7500", hosts: "a fd00::2", port: 7500},
		{nodes: "a\nb\r\nc\n", hosts: "a b c", port: 7400},
		{nodes: " a b\tc ,\n d\u00a0e", hosts: "a b c d e", port: 7400},
		{nodes: " \n", error: "--nodes is required"},
		{nodes: "a,b,", error: "not an IP address or a host name"},
		{nodes: "@(a)", error: "not an IP address or a host name"},
		{nodes: "$(a)", error: "not an IP address or a host name"},
		{nodes: "%(a)", error: "not an IP address or a host name"},
		{nodes: "[fd00::1%$(a)]", error: "link-local"},
		{nodes: "a:7500,b", error: "a has port 7500, but b has port 7400"},
		{nodes: "a,b,A:7400", error: "a is listed twice"},
		{nodes: "a:1,a:2", error: "a is listed twice"},
		{nodes: "10.0.0.1,::ffff:10.0.0.1", error: "10.0.0.1 is listed twice"},
		{nodes: "a,,b", error: "not an IP address or a host name"},
		{nodes: "10.0.0.256", error: "not an IP address or a host name"},
		{nodes: "a\nuid = root", error: "not an IP address or a host name"},
		{nodes: "-oProxyCommand", error: "not an IP address or a host name"},
		{nodes: "%h", error: "not an IP address or a host name"},
		{nodes: "a:0", error: "invalid port"},
		{nodes: "a:65536", error: "invalid port"},
		{nodes: "a:7401", error: "port of the dashboard"},
		{nodes: "127.0.1.1", error: "cohort dev"},
		{nodes: "localhost", error: "cohort dev"},
		{nodes: "0.0.0.0", error: "wildcard"},
		{nodes: "fd00::1%eth0", error: "link-local"},
	} {
		hosts, port, err := parseInitNodes([]string{tt.nodes})
		if (err == nil) != (tt.error == "") || err != nil && !strings.Contains(err.Error(), tt.error) {
			t.Errorf("%q: error %v, want %q", tt.nodes, err, tt.error)
		}
		if strings.Join(hosts, " ") != tt.hosts || port != tt.port {
			t.Errorf("%q = %q, %d; want %q, %d", tt.nodes, hosts, port, tt.hosts, tt.port)
		}
	}
}

func TestCheckInitDirRefusesPathsThatTheParserChanges(t *testing.T) {
	for dir, valid := range map[string]bool{"a@(b)": false, "$(HOME)": false, "%(b)": false, "a\nb": false, "": false, "a (b) 5% @$": true} {
		if err := checkInitDir(dir); (err == nil) != valid {
			t.Errorf("checkInitDir(%q) = %v, want valid: %t", dir, err, valid)
		}
	}

	parent := filepath.Join(t.TempDir(), "$(HOME)")
	if err := os.Mkdir(parent, 0o700); err != nil {
		t.Fatal(err)
	}
	t.Chdir(parent)
	if checkInitDir("conf") == nil {
		t.Errorf("checkInitDir accepted a relative path in %s", parent)
	}
}

// The configuration loads without notices, also from another directory and with its examples enabled.
func TestInitWritesValidConfiguration(t *testing.T) {
	first, moved := filepath.Join(t.TempDir(), "a"), filepath.Join(t.TempDir(), "b")
	r, err := initCluster(t.Context(), first, []string{"192.0.2.1", "192.0.2.2", "2001:db8::3"}, 7500, false)
	if err != nil {
		t.Fatal(err)
	}

	ini, err := os.ReadFile(r.Config)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(first, moved); err != nil {
		t.Fatal(err)
	}

	uncommented := regexp.MustCompile(`(?m)^;(\w)`).ReplaceAll(ini, []byte("$1"))
	if err := os.WriteFile(filepath.Join(moved, "examples.ini"), withOwnUser(t, uncommented), 0o600); err != nil {
		t.Fatal(err)
	}

	for file, legions := range map[string]int{initConfigFile: 0, "examples.ini": 1} {
		c, err := config.Load(filepath.Join(moved, file), nil, os.LookupEnv)
		if err != nil || len(c.Notices)+len(c.Unsafe) > 0 {
			t.Fatalf("%s: Load = %v, notices %q, unsafe %q", file, err, c.Notices, c.Unsafe)
		}
		if want := filepath.Join(moved, "run/app.sock"); c.API.AppSocket != want {
			t.Errorf("%s: app socket %q, want %s", file, c.API.AppSocket, want)
		}

		join := []string{"192.0.2.1:7500", "192.0.2.2:7500", "[2001:db8::3]:7500"}
		if c.Cluster.Bind != ":7500" || c.Cluster.Expect != 3 || !slices.Equal(c.Cluster.Join, join) || len(c.API.Tokens) != 1 || len(c.Legions) != legions {
			t.Errorf("%s: cluster %+v, %d tokens, %d legions", file, c.Cluster, len(c.API.Tokens), len(c.Legions))
		}
	}
}

func TestInitGatewayConfiguresTwoNodesForOneMachine(t *testing.T) {
	r, err := initCluster(t.Context(), filepath.Join(t.TempDir(), "conf"), []string{"192.0.2.1", "192.0.2.2", "192.0.2.3"}, 7500, true)
	if err != nil {
		t.Fatal(err)
	}

	voter, err := config.Load(r.Config, nil, os.LookupEnv)
	if err != nil {
		t.Fatal(err)
	}
	gateway, err := config.Load(r.Gateway, nil, os.LookupEnv)
	if err != nil {
		t.Fatal(err)
	}

	if !gateway.Cluster.Client || !slices.Equal(gateway.Cluster.Join, voter.Cluster.Join) {
		t.Errorf("the gateway has %+v, want a client of %v", gateway.Cluster, voter.Cluster.Join)
	}
	if gateway.Node == voter.Node || gateway.Data == voter.Data || gateway.Cluster.Bind == voter.Cluster.Bind {
		t.Errorf("the voter shares the name %s, the directory %s or the address %s", gateway.Node, gateway.Data, gateway.Cluster.Bind)
	}
	if len(voter.Gateway.Listen) != 0 || len(gateway.Gateway.Listen) != 1 {
		t.Errorf("the voter listens on %v and the gateway on %v, want only the gateway", voter.Gateway.Listen, gateway.Gateway.Listen)
	}
}

func TestInitGatewayGivesEachUnitOnlyItsFiles(t *testing.T) {
	r := initReport{Config: "voter", Gateway: "gateway", Limits: "limits", Secret: "secret", Token: "token"}
	for _, tt := range []struct {
		uid, gid, gatewayGID int
		want                 string
	}{
		{1, 2, 3, "voter -1:2 640, gateway -1:3 640, limits -1:-1 644, secret 1:3 640, token 1:2 600"},
		{-1, -1, -1, "voter -1:-1 600, gateway -1:-1 600, limits -1:-1 600, secret -1:-1 600, token -1:-1 600"},
	} {
		var files []string
		for _, f := range r.files(initValues{Gateway: true}, tt.uid, tt.gid, tt.gatewayGID) {
			files = append(files, fmt.Sprintf("%s %d:%d %o", f.path, f.uid, f.gid, f.mode))
		}
		if got := strings.Join(files, ", "); got != tt.want {
			t.Errorf("the files are %s, want %s", got, tt.want)
		}
	}
}

func TestCreateFilesRemovesEverythingAfterAnError(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")
	err := createFiles(dir, -1, []newFile{
		{path: filepath.Join(dir, "first"), mode: 0o600, uid: -1, gid: -1},
		{path: filepath.Join(dir, "missing", "second"), mode: 0o600, uid: -1, gid: -1},
	})
	if _, errStat := os.Lstat(dir); err == nil || !os.IsNotExist(errStat) {
		t.Errorf("createFiles = %v, and then Lstat = %v; want an error and no directory", err, errStat)
	}
}
