package cachesvc_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/cache/cachesvc"
	"github.com/cohortd/cohort/internal/config"
)

// The configuration cannot define a cache with the name of the login failure cache.
func TestFailuresCacheNameIsReserved(t *testing.T) {
	file := filepath.Join(t.TempDir(), "node.ini")
	if err := os.WriteFile(file, []byte("[cohort]\ncache2 = name="+cachesvc.FailuresCache.Name+",items=1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := config.Load(file, nil, os.LookupEnv); err == nil || !strings.Contains(err.Error(), "invalid name") {
		t.Errorf("a cache named %s is loaded: %v", cachesvc.FailuresCache.Name, err)
	}
	if err := cachesvc.FailuresCache.Check(); err != nil {
		t.Error(err)
	}
}
