package node

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/config"
)

func TestNodeDoesNotStartEmptyBesideDataOfFormerHostName(t *testing.T) {
	host, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}

	for name, tt := range map[string]struct {
		ini              string
		env              string // COHORT_DATA
		stopped, running string // nodes with data below cohort-data
		refused          bool
	}{
		"renamed host":        {stopped: "former", refused: true},
		"shortened name":      {stopped: host + "-1", refused: true},
		"name with a suffix":  {ini: "node = %h-gateway", stopped: "former-gateway", refused: true},
		"empty COHORT_DATA":   {env: "volume", stopped: "former", refused: true},
		"first start":         {},
		"own data":            {stopped: "former " + host},
		"data in COHORT_DATA": {env: "volume", stopped: "former ../volume"},
		"running node":        {running: "other"},
		"another suffix":      {ini: "node = %h-gateway", stopped: host},
		"explicit name":       {ini: "node = second-node", stopped: "first-node"},
		"explicit directory":  {ini: "data = cohort-data/%h", stopped: "former"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			for _, node := range strings.Fields(tt.stopped + " " + tt.running) {
				id, err := cluster.OpenIdentity(filepath.Join("cohort-data", node))
				if err != nil {
					t.Fatal(err)
				}
				if node == tt.running {
					defer id.Close()
				} else {
					id.Close()
				}
			}

			if err := os.WriteFile("node.ini", []byte("[cohort]\n"+tt.ini), 0o600); err != nil {
				t.Fatal(err)
			}
			cfg, err := config.Load("node.ini", nil, func(name string) (string, bool) { return tt.env, name == "COHORT_DATA" })
			if err != nil {
				t.Fatal(err)
			}

			_, err = New(cfg, Deps{})
			if tt.refused != (err != nil) {
				t.Fatalf("New = %v, want a refusal: %v", err, tt.refused)
			}
			if tt.refused && !strings.Contains(err.Error(), filepath.Join("cohort-data", tt.stopped)) {
				t.Errorf("the error does not name the directory: %v", err)
			}
		})
	}
}
