package host

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestEnvelopesAndNoticeStateMatchGolden(t *testing.T) {
	testenv.GoldenJSON(t, "request", testenv.JSONSample[request[string]]())
	testenv.GoldenJSON(t, "response", testenv.JSONSample[response[string]]())
	testenv.GoldenJSON(t, "state-notice", testenv.JSONSample[time.Time]())
}
