package legion

import (
	"bytes"
	"encoding/hex"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

var sampleAnnouncement = announcement{
	valor: 98, flags: flagLord, vote: nodeUUID{15: 9}, epoch: 1<<40 | 77, leaseLeft: 3499 * time.Millisecond,
	viewHash: [8]byte{1, 2, 3}, scrollVersion: 1, scrollLen: 5, scrollDigest: hashScroll("hello"), scroll: []byte("hello"),
}

func mustUUID(t testing.TB, text string) nodeUUID {
	t.Helper()
	raw, err := parseUUID(text)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// The wire format must not change, because nodes of different versions exchange these messages.
func TestSealedWireFormatIsStable(t *testing.T) {
	keys := newLegionKeys("a secret of the legion", "blue")
	s := newSealer(keys, mustUUID(t, nodeA), 3<<32|0xdeadbeef)
	var got []string
	for range 2 {
		b, err := s.seal(sampleAnnouncement.encode())
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, hex.EncodeToString(b))
	}

	want := []string{
		"010da8ac3a75723e04aaaaaaaa00004000800000000000000100000003deadbeef0000000000012fba595cb3d35ce657154b9ce9005f39ec7f4a08290291cd5ddb074174930730b8cddac9afdcd886a082218c87d9c5cda7f3ca76a5d32939ecea361de1f2d3f5d57cbe6fc36c87288143e6881b55ba747c6feb6b26145ab4c1d3",
		"010da8ac3a75723e04aaaaaaaa00004000800000000000000100000003deadbeef0000000000028013fdc35bc1668d7b277f6308586b26570c29a8aa06387289c37e216bcdad2ccd6d290a7f7762ec1381dafad4d890f3ce2e171b797b3ccd56bf28f836688f8afad711fafe047071e076bc5547b5e20802e8d1c4a57716ff8b3c",
	}

	for i := range want {
		if got[i] != want[i] {
			t.Errorf("announcement %d:\n got %s\nwant %s", i+1, got[i], want[i])
		}
	}

	ticket := ReleaseTicket{Legion: "blue", Node: nodeA, Incarnation: 3<<32 | 0xdeadbeef, Epoch: 77, Random: [32]byte{1, 2, 3}}
	b, err := ticket.Seal([]byte("0123456789abcdef0123456789abcdef"))
	if err != nil {
		t.Fatal(err)
	}
	if got, want := hex.EncodeToString(b), "0104626c75652461616161616161612d303030302d343030302d383030302d30303030303030303030303100000003deadbeef000000000000004d01020300000000000000000000000000000000000000000000000000000000001f44af1e89f265ec5b6b08cbbeb8f0b73762bb0ac247f0f9e67cadb247e0baa8"; got != want {
		t.Errorf("ticket:\n got %s\nwant %s", got, want)
	}
}

func TestOpenerRejectsReplayedAndTamperedMessages(t *testing.T) {
	blue, red, next := newLegionKeys("one", "blue"), newLegionKeys("one", "red"), newLegionKeys("two", "blue")
	a := mustUUID(t, nodeA)
	type step struct {
		msg  []byte
		want openStatus
	}

	seal := func(k legionKeys, incarnation uint64, seq uint64) []byte {
		s := newSealer(k, a, incarnation)
		s.seq = seq - 1
		b, err := s.seal(sampleAnnouncement.encode())
		if err != nil {
			t.Fatal(err)
		}
		return b
	}

	flip := func(b []byte, i int) []byte {
		b = bytes.Clone(b)
		b[i] ^= 1
		return b
	}

	good := seal(blue, 1<<32, 1)
	for name, tt := range map[string]struct {
		secrets []legionKeys
		steps   []step
	}{
		"in order":            {[]legionKeys{blue}, []step{{good, openOK}, {seal(blue, 1<<32, 2), openOK}}},
		"twice":               {[]legionKeys{blue}, []step{{good, openOK}, {good, openDuplicate}}},
		"backwards":           {[]legionKeys{blue}, []step{{seal(blue, 1<<32, 9), openOK}, {good, openDuplicate}}},
		"later incarnation":   {[]legionKeys{blue}, []step{{seal(blue, 1<<32, 9), openOK}, {seal(blue, 2<<32, 1), openOK}}},
		"earlier incarnation": {[]legionKeys{blue}, []step{{seal(blue, 2<<32, 1), openOK}, {seal(blue, 1<<32, 9), openOldIncarnation}}},
		"same counter again":  {[]legionKeys{blue}, []step{{seal(blue, 2<<32, 1), openOK}, {seal(blue, 2<<32|5, 9), openOldIncarnation}}},
		"another legion":      {[]legionKeys{blue}, []step{{seal(red, 1<<32, 1), openForeign}}},
		"another secret":      {[]legionKeys{blue}, []step{{seal(next, 1<<32, 1), openForeign}}},
		"both secrets":        {[]legionKeys{next, blue}, []step{{good, openOK}, {seal(next, 1<<32, 2), openOK}, {good, openDuplicate}}},
		"flipped text":        {[]legionKeys{blue}, []step{{flip(good, 60), openBadMAC}}},
		"flipped incarnation": {[]legionKeys{blue}, []step{{flip(good, 26), openBadMAC}}},
		"flipped sequence":    {[]legionKeys{blue}, []step{{good, openOK}, {flip(good, 38), openBadMAC}}},
		"flipped node":        {[]legionKeys{blue}, []step{{flip(good, 12), openBadMAC}}},
		"flipped MAC":         {[]legionKeys{blue}, []step{{flip(good, len(good)-1), openBadMAC}}},
		"truncated":           {[]legionKeys{blue}, []step{{good[:20], openMalformed}, {nil, openMalformed}}},
		"longer":              {[]legionKeys{blue}, []step{{append(bytes.Clone(good), 0), openBadMAC}}},
		"too long":            {[]legionKeys{blue}, []step{{append(bytes.Clone(good), make([]byte, maxSealedSize)...), openMalformed}}},
		"uWSGI's version":     {[]legionKeys{blue}, []step{{flip(good, 0), openMalformed}}},
		"rejected message changes no state": {
			[]legionKeys{blue},
			[]step{{flip(seal(blue, 5<<32, 9), 60), openBadMAC}, {good, openOK}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			o := newOpener(tt.secrets...)
			for i, step := range tt.steps {
				got, status := o.open(step.msg)
				if status != step.want {
					t.Fatalf("message %d: status %d, want %d", i+1, status, step.want)
				}
				if status == openOK && !bytes.Equal(got.plaintext, sampleAnnouncement.encode()) {
					t.Errorf("message %d opened to %x", i+1, got.plaintext)
				}
			}
		})
	}
}

func TestEqualAnnouncementsEncryptDifferently(t *testing.T) {
	k := newLegionKeys("one", "blue")
	s := newSealer(k, mustUUID(t, nodeA), 1<<32)
	one, _ := s.seal(sampleAnnouncement.encode())
	two, _ := s.seal(sampleAnnouncement.encode())
	if bytes.Equal(one[headerSize:headerSize+8], two[headerSize:headerSize+8]) {
		t.Error("two announcements have the same first block")
	}
	other, _ := newSealer(k, mustUUID(t, nodeA), 2<<32).seal(sampleAnnouncement.encode())
	if bytes.Equal(one[headerSize:headerSize+8], other[headerSize:headerSize+8]) {
		t.Error("two incarnations have the same first block")
	}
}

func TestSequenceDoesNotWrap(t *testing.T) {
	s := newSealer(newLegionKeys("one", "blue"), mustUUID(t, nodeA), 1<<32)
	s.seq = maxSequence
	if _, err := s.seal(nil); err == nil {
		t.Error("sealed with a sequence that was used")
	}
}

func TestDecodeAnnouncementIgnoresTrailingBytes(t *testing.T) {
	got, ok := decodeAnnouncement(append(sampleAnnouncement.encode(), "what comes later"...))
	if !ok || got.valor != sampleAnnouncement.valor || string(got.scroll) != "hello" {
		t.Errorf("decoded %+v, %v", got, ok)
	}
}

func TestLongScrollIsNotInline(t *testing.T) {
	long := strings.Repeat("x", maxInlineScroll+1)
	a := announcement{scrollLen: uint32(len(long)), scrollDigest: hashScroll(long), scroll: []byte(long)}
	if n := len(a.encode()); n != announceSize {
		t.Errorf("%d bytes, want %d", n, announceSize)
	}
}

func TestParseUUIDAcceptsOnlyCanonicalForm(t *testing.T) {
	if got := mustUUID(t, nodeB).String(); got != nodeB {
		t.Errorf("%s became %s", nodeB, got)
	}
	for _, bad := range []string{"", "a", strings.ToUpper(nodeA), strings.ReplaceAll(nodeA, "-", "_"), nodeA + "0", nodeA[:35] + "g"} {
		if _, err := parseUUID(bad); err == nil {
			t.Errorf("parseID(%q) succeeded, want an error", bad)
		}
	}
}

func TestTicketOpensOnlyIntactAndWithItsKey(t *testing.T) {
	key, other := []byte("one key"), []byte("another key")
	k := NewTicket("blue", nodeA, 1<<32, 7)
	sealed, err := k.Seal(key)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := OpenTicket(sealed, other, key); err != nil || got != k {
		t.Errorf("OpenTicket = %+v, %v; want %+v", got, err, k)
	}
	if _, err := OpenTicket(sealed, other); err == nil {
		t.Error("opened with another key")
	}

	for i := range sealed {
		b := bytes.Clone(sealed)
		b[i] ^= 0x40
		if _, err := OpenTicket(b, key); err == nil {
			t.Fatalf("opened with byte %d changed", i)
		}
	}

	long := NewTicket(strings.Repeat("x", 255), nodeA, 1, 1)
	sealed, _ = long.Seal(key)
	if got, err := OpenTicket(sealed, key); err != nil || got != long {
		t.Errorf("OpenTicket of the longest name: %v", err)
	}
	if _, err := NewTicket(strings.Repeat("x", 256), nodeA, 1, 1).Seal(key); err == nil {
		t.Error("sealed a ticket with a name that is too long")
	}
	if again := NewTicket("blue", nodeA, 1<<32, 7); again == k {
		t.Error("two tickets are equal")
	}
}

func FuzzOpener(f *testing.F) {
	k := newLegionKeys("one", "blue")
	good, _ := newSealer(k, mustUUID(f, nodeA), 1<<32).seal(sampleAnnouncement.encode())
	f.Add(good, true)
	f.Add(sampleAnnouncement.encode(), false)

	f.Fuzz(func(t *testing.T, b []byte, sealed bool) {
		if !sealed { // fuzz the plaintext, which any member with the secret controls
			if a, ok := decodeAnnouncement(b); ok {
				if again, ok := decodeAnnouncement(a.encode()); !ok || string(again.scroll) != string(a.scroll) || again.epoch != a.epoch {
					t.Fatalf("%+v became %+v", a, again)
				}
			}
			return
		}

		r := newMemberSet(nodeUUID{}, k)
		if _, isNew := r.merge(b, clock.Reading{}); isNew && !bytes.Equal(b, good) {
			t.Fatal("accepted a forged message")
		}
	})
}

func FuzzOpenTicket(f *testing.F) {
	key := []byte("one key")
	good, _ := ReleaseTicket{Legion: "blue", Node: nodeA, Incarnation: 1, Epoch: 2}.Seal(key)
	f.Add(good)
	f.Fuzz(func(t *testing.T, b []byte) {
		if _, err := OpenTicket(b, key); err == nil && !bytes.Equal(b, good) {
			t.Fatal("accepted a forged ticket")
		}
	})
}

func BenchmarkOpen(b *testing.B) {
	k := newLegionKeys("one", "blue")
	s := newSealer(k, mustUUID(b, nodeA), 1<<32)
	o := newOpener(k)
	for b.Loop() {
		msg, _ := s.seal(sampleAnnouncement.encode())
		if _, status := o.open(msg); status != openOK {
			b.Fatal(status)
		}
	}
}

func TestAnnouncedStopTimesAreNeverShorterOrInvalid(t *testing.T) {
	sent := announcement{stopTimes: StopTimes{StopGrace: 1500 * time.Microsecond, Cleanup: 2 * time.Hour}}
	want := StopTimes{StopGrace: 2 * time.Millisecond, Cleanup: time.Hour}
	if got, ok := decodeAnnouncement(sent.encode()); !ok || got.stopTimes != want {
		t.Errorf("stop times = %+v, %v; want %+v", got.stopTimes, ok, want)
	}
}
