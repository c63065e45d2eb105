package legion

import (
	"bytes"
	"testing"
)

func TestAnnouncementCarriesClosedGateAndHealth(t *testing.T) {
	for want, a := range map[string]announcement{
		"\x00\x00\x00\x00":     {},
		"\x01\x00\x00\x00":     {gateClosed: true},
		"\x00\x01\x02\x01\x01": {health: Health{CheckFailing: true, Daemons: DaemonsFailed, Reason: "\x01"}},
		"\x00\x05\x00\x00":     {health: Health{CheckFailing: true, Required: Failed}},
		"\x00\x41\x00\x00":     {health: Health{CheckFailing: true, LinkFailing: true}},
		"\x00\x28\x00\x00":     {health: Health{HasRoleCheck: true, Role: Failed}},
		"\x01\x01\x00\x02no":   {gateClosed: true, health: Health{CheckFailing: true, Reason: "no"}},
	} {
		b := a.encode()
		if !bytes.Equal(b[announceSize-4:], []byte(want)) {
			t.Errorf("%+v ends with %q, want %q", a, b[announceSize-4:], want)
		}
		if got, ok := decodeAnnouncement(b); !ok || got.gateClosed != a.gateClosed || got.health != a.health {
			t.Errorf("decoded %+v, %t; want %+v", got, ok, a)
		}
	}
}
