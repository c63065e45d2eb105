package lock

import (
	"fmt"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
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

func TestLeaseMessagesMatchGolden(t *testing.T) {
	claim := Claim{Principal: "alice", Tokens: []string{"token"}, Targets: testenv.Sample[[]Target](), Lost: func() {}}
	encode := func(c Claim) []byte { return encodeAcquire(300, c) }
	decode := func(b []byte) (Claim, error) {
		r := op.NewReader(b[1:])
		_, c := readClaim(&r)
		return c, nil
	}
	testenv.GoldenBinary(t, "lease-acquire", encode, decode, claim)
	testenv.GoldenBinary(t, "lease-reply", leaseReply.encode, decodeReply, testenv.Sample[leaseReply]())

	testenv.GoldenText(t, "lease-messages",
		fmt.Sprintf("renew %x", encodeRenew([]uint64{300, 301})),
		fmt.Sprintf("release %x", encodeRelease(300)),
		fmt.Sprintf("query %x", encodeQuery(302)),
		fmt.Sprintf("leases %x", encodeLeases([]*writeLease{{id: 300, targets: claim.Targets}})),
	)
}
