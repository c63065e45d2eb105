package guardian

import (
	"fmt"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestTicketFrameMatchesGolden(t *testing.T) {
	testenv.GoldenText(t, "ticket-frame",
		fmt.Sprintf("request %x", encodeTicketFrame([]byte("ticket"))),
		"reply text if applied "+ticketApplied,
	)
}
