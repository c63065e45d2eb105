package deploy

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// A degraded or unavailable cluster must not make an orchestrator replace the nodes that still work.
func TestDockerHealthCheckAcceptsClusterWideExitCodes(t *testing.T) {
	text, err := os.ReadFile("../../Dockerfile")
	if err != nil {
		t.Fatal(err)
	}
	if !regexp.MustCompile(`(?m)^HEALTHCHECK .* cohort status; case \$\? in 0\|4\|5\) ;;`).Match(text) {
		t.Error("the health check does not accept exactly the exit codes 0, 4 and 5")
	}
}

// A mounted file keeps its old content in the container when an editor replaces it, so a reload would ignore the edit.
func TestComposeFilesMountOnlyDirectories(t *testing.T) {
	for _, file := range []string{"../../docker-compose.yml", "../../examples/three-hosts/docker-compose.yml"} {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}

		mounts := regexp.MustCompile(`(?m)^ +- (\./[^:]*):`).FindAllStringSubmatch(string(text), -1)
		if len(mounts) == 0 {
			t.Errorf("%s mounts no configuration", file)
		}

		for _, m := range mounts {
			if _, err := os.Stat(filepath.Join(filepath.Dir(file), m[1], "cohort.ini")); err != nil {
				t.Errorf("%s mounts %s, want a directory with cohort.ini: %v", file, m[1], err)
			}
		}
	}
}
