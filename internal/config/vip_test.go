package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestLegionVIPOption(t *testing.T) {
	const short = "legion-timing = l lease=2.5s,renew=200ms,soft=1s,kill=500ms,stall=300ms\n"
	for ini, want := range map[string]string{
		"legion-vip = l 192.0.2.10/24 eth0\nlegion-vip = l 2001:db8::10/64 eth1\n": "[192.0.2.10/24 eth0 2001:db8::10/64 eth1] <nil>",
		"legion-vip = l 192.0.2.10 eth0\n":                                         "not an address with a prefix length",
		"legion-vip = other 192.0.2.10/24 eth0\n":                                  "unknown legion",
		"legion-vip = l 192.0.2.10/24 eth0\nlegion-vip = l 192.0.2.10/32 eth1\n":   "already a floating IP",
		"legion-vip = l 192.0.2.10/24 eth0\n" + short:                              "too short for a floating IP",
	} {
		path := filepath.Join(t.TempDir(), "node.ini")
		if err := os.WriteFile(path, []byte("[cohort]\nlegion = l 10 bf-cbc:abc\n"+ini), 0o600); err != nil {
			t.Fatal(err)
		}
		c, err := Load(path, nil, os.LookupEnv)
		if got := fmt.Sprint(c.VIPsOf("l"), err); !strings.Contains(got, want) {
			t.Errorf("%sgot %s, want %s", ini, got, want)
		}
	}
}
