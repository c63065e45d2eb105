package backup

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestBackupManifestFormatMatchesGolden(t *testing.T) {
	testenv.GoldenJSON(t, "backup-manifest", Manifest{
		Format: 1, Node: "node-a", Cluster: "cluster-id", Version: "v1.0.0", At: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC),
		Control: GroupInfo{Index: 2, Bytes: 3, SHA256: "aa"}, Cache: GroupInfo{Index: 4, Bytes: 5, SHA256: "bb"},
	})
}
