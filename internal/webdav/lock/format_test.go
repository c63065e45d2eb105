package lock

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestJournalFormatMatchesGolden(t *testing.T) {
	testenv.GoldenJSON(t, "journal", journalRecord{
		Lock: &Lock{
			Token: "urn:uuid:1", Path: "share/file", Href: "/dav/file", Deep: true, Shared: true, Owner: "<owner/>",
			Principal: "alice", TTL: time.Minute, Expires: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC),
		},
		Removed: "urn:uuid:2",
	})
}
