package legion

import (
	"bytes"
	"testing"
)

func TestAnnouncementCarriesClosedGateAfterHealth(t *testing.T) {
	for want, a := range map[string]announcement{
		"":                       {},
		"\x01\x00\x00\x00\x01":   {gateClosed: true},
		"\x01\x01\x00\x01\x01":   {health: Health{CheckFailing: true, Reason: "\x01"}},
		"\x01\x01\x00\x02no\x01": {gateClosed: true, health: Health{CheckFailing: true, Reason: "no"}},
	} {
		b := a.encode()
		if !bytes.Equal(b[announceSize:], []byte(want)) {
			t.Errorf("%+v ends with %q, want %q", a, b[announceSize:], want)
		}
		if got, ok := decodeAnnouncement(b); !ok || got.gateClosed != a.gateClosed || got.health != a.health {
			t.Errorf("decoded %+v, %t; want %+v", got, ok, a)
		}
	}
}
