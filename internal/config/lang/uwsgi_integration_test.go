//go:build integration

package lang

import "testing"

// TestRecordingsMatchRealUWSGI checks the recorded results of the quick tier against the installed uwsgi.
func TestRecordingsMatchRealUWSGI(t *testing.T) {
	runRealUWSGI = true
	t.Cleanup(func() { runRealUWSGI = false })
	t.Run("preprocessor", TestPreprocessorMatchesUWSGI)
	t.Run("arithmetic", TestArithmeticMatchesUWSGI)
}
