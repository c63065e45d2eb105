//go:build integration

package uwsgi

import (
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
