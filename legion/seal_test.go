package legion

import (
	"bytes"
	"encoding/hex"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/clock"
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
		"02a0ea7ca4e9196419aaaaaaaa00004000800000000000000100000003deadbeef000000000001e2330acc982018728a464a3ed1c60f1edbf6687f3709a60a77c2d627ae69fe179147d213bb3a46908591d8b1f42b0626a140f76a1b4abe772091c7229d4010f8e6498e4fb0a6301acb869e51d5dc6482b486c08c4ab0",
		"02a0ea7ca4e9196419aaaaaaaa00004000800000000000000100000003deadbeef000000000002b7e2346c3fb8ff62f68d6214c79bf32751fe0d4365c84ff69f4676d61166f4bdc1b08074d6300e71d3de0c90472a6869b96db1e1ebb66bf458b1ccf5575c04773404160bd77c271688f0e72e1b81324ab053a0637018",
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
