package e2e

import (
	"os"
	"regexp"
	"testing"
)

// A degraded or unavailable cluster must not make an orchestrator replace the nodes that still work.
func TestDockerHealthCheckAcceptsClusterWideExitCodes(t *testing.T) {
	text, err := os.ReadFile("../Dockerfile")
	if err != nil {
		t.Fatal(err)
	}
	if !regexp.MustCompile(`(?m)^HEALTHCHECK .* cohort status; case \$\? in 0\|4\|5\) ;;`).Match(text) {
		t.Error("the health check does not accept exactly the exit codes 0, 4 and 5")
	}
}
