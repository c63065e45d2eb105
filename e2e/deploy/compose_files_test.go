package deploy

import (
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"github.com/cohortd/cohort/e2e/internal/docpage"
)

// Compose 2 tries to pull a missing image before it builds any, and prints an error for each service that uses it.
func TestDemoImageIsNeverPulled(t *testing.T) {
	for _, path := range []string{"docker-compose.yml", "examples/gateways/docker-compose.yml"} {
		var file struct {
			Services map[string]map[string]any
		}
		if err := yaml.Unmarshal([]byte(docpage.Read(t, path)), &file); err != nil || len(file.Services) == 0 {
			t.Fatalf("found %d services in %s: %v", len(file.Services), path, err)
		}

		for name, service := range file.Services {
			if service["image"] == "cohort-demo" && service["pull_policy"] != "never" {
				t.Errorf("pull_policy of %s in %s = %v, want never", name, path, service["pull_policy"])
			}
		}
	}
}

func TestContainerExamplesRequireTheirLock(t *testing.T) {
	for _, file := range []string{"examples/compose/cohort.ini", "examples/three-hosts/config/cohort.ini"} {
		if !strings.Contains(docpage.Read(t, file), "\nlock-required = scheduler\n") {
			t.Errorf("%s does not require the lock scheduler", file)
		}
	}
}

func TestDockerignoreIsAllowlist(t *testing.T) {
	if !slices.Contains(strings.Split(docpage.Read(t, ".dockerignore"), "\n"), "*") {
		t.Error(".dockerignore lacks the pattern *, so any new file in the clone compiles cohort again")
	}
}
