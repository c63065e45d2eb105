package uwsgilegion

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

// recording is a datagram that a real uWSGI node sent.
type recording struct {
	recordedCipher
	From   int         `json:"from"`
	Hex    string      `json:"packet_hex"`
	Fields [][2]string `json:"fields"`
}

type recordedCipher struct{ Name, Cipher, Secret, IV string }

type recordedGroup struct {
	recordedCipher
	Nodes []struct {
		Valor    int
		UUID     string
		Checksum uint64 `json:"stats_checksum"`
	}
	Lord          int         `json:"elected_lord"`
	Converged     []recording `json:"converged_packets"`
	LordAfterStop int         `json:"elected_lord_after_stop"`
	AfterStop     []recording `json:"after_graceful_stop_of_lord"`
}

func loadRecordings(t testing.TB) (all []recording, groups []recordedGroup) {
	var file struct {
		Single []recording `json:"single_node"`
		Groups []recordedGroup
	}

	text, err := os.ReadFile("testdata/vectors.json")
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(text, &file); err != nil {
		t.Fatal(err)
	}

	all = file.Single
	for _, g := range file.Groups {
		for _, list := range [][]recording{g.Converged, g.AfterStop} {
			for i := range list {
				list[i].recordedCipher = g.recordedCipher
			}
			all = append(all, list...)
		}
	}
	return all, file.Groups
}

func (r recording) decode(t testing.TB) (*Cipher, []byte, Packet) {
	t.Helper()
	c, err := NewCipher(r.Cipher, r.Secret, r.IV)
	if err != nil {
		t.Fatal(err)
	}
	datagram, _ := hex.DecodeString(r.Hex)
	p, err := c.Decode(datagram)
	if err != nil {
		t.Fatalf("%s: %v", r.Name, err)
	}
	return c, datagram, p
}

func testCipher() *Cipher {
	c, _ := NewCipher("aes-128-cbc", "secret", "")
	return c
}

func TestRecordedPacketsDecodeAndEncodeExactly(t *testing.T) {
	all, _ := loadRecordings(t)
	if len(all) != 60 {
		t.Fatalf("loaded %d packets, want 60", len(all))
	}

	for _, r := range all {
		c, datagram, p := r.decode(t)
		if got := c.Encode(p); !bytes.Equal(got, datagram) {
			t.Errorf("%s encodes to\n%x\nwant\n%x", r.Name, got, datagram)
		}

		f := map[string]string{}
		for _, field := range r.Fields {
			f[field[0]] = field[1]
		}
		n := func(key string) int { v, _ := strconv.Atoi(f[key]); return v }

		want := Packet{
			Legion: f["legion"], Valor: n("valor"), Unix: int64(n("unix")), LordSince: int64(n("lord")), Name: f["name"],
			PID: n("pid"), UUID: f["uuid"], Checksum: uint64(n("checksum")), Scroll: f["scroll"], Dead: f["dead"] == "1",
			Vote: Vote{n("lord_valor"), strings.Trim(f["lord_uuid"], "\x00")},
		}
		if p != want {
			t.Errorf("%s decodes to\n%+v\nwant\n%+v", r.Name, p, want)
		}
	}
}

// Each recorded node is replaced in turn by an election, which must reach the recorded result from the other packets.
func TestRecordedGroupsElectTheRecordedLord(t *testing.T) {
	_, groups := loadRecordings(t)
	for _, g := range groups {
		for i, node := range g.Nodes {
			_, _, first := g.Converged[0].decode(t)
			now := instant{time.Hour, first.Unix}
			e := newElection(Config{Legion: first.Legion, Valor: node.Valor}, node.UUID, 1, now)
			now.boot += 2 * DefaultFreq

			replay := func(list []recording, votes, lord int) View {
				for _, r := range list {
					_, _, p := r.decode(t)
					if err := e.receive(p, "", now); err != nil {
						t.Fatal(err)
					}
				}

				v := e.view(now)
				if v.Votes != votes || v.Candidate.UUID != g.Nodes[lord].UUID || v.Elected != (i == lord) {
					t.Errorf("%s, node %d: got %+v, want %d votes for node %d", g.Name, i, v, votes, lord)
				}
				return v
			}

			if v := replay(g.Converged, 3, g.Lord); v.Checksum != node.Checksum {
				t.Errorf("%s, node %d: checksum %d, want %d", g.Name, i, v.Checksum, node.Checksum)
			}
			if i != g.Lord {
				replay(g.AfterStop, 2, g.LordAfterStop)
			}
		}
	}
}

func TestDecodeRejectsInvalidDatagrams(t *testing.T) {
	c := testCipher()
	valid := uwsgiPacket('a', 5)
	with := func(key, value string) []byte { // the last duplicate of a key counts
		return c.encrypt(append(valid.marshal(), string(rune(len(key)))+"\x00"+key+string(rune(len(value)))+"\x00"+value...))
	}

	if p, err := c.Decode(with("unknown", "x")); err != nil || p != valid {
		t.Fatalf("a packet with an unknown key decodes to %+v, %v", p, err)
	}
	other, _ := NewCipher("aes-128-cbc", "other", "")
	wrongSize := c.Encode(valid)
	wrongSize[1] ^= 1

	for name, datagram := range map[string][]byte{
		"short":           {109},
		"modifier":        append([]byte{110}, c.Encode(valid)[1:]...),
		"truncated":       c.Encode(valid)[:41],
		"size":            wrongSize,
		"secret":          other.Encode(valid),
		"dictionary":      c.encrypt(append(valid.marshal(), 9, 0, 'x')),
		"missing keys":    c.encrypt([]byte("\x06\x00legion\x01\x00l")),
		"empty key":       with("", "x"),
		"empty name":      with("name", ""),
		"valor too great": with("valor", "65543"),
		"not a number":    with("checksum", "1x"),
		"short UUID":      with("uuid", "abc"),
		"garbled vote":    with("lord_uuid", strings.Repeat("?", 36)),
	} {
		if p, err := c.Decode(datagram); err == nil {
			t.Errorf("%s: decoded to %+v", name, p)
		}
	}
}

func TestCounterModeIsRefused(t *testing.T) {
	if _, err := NewCipher("aes-128-ctr", "s", ""); err == nil || !strings.Contains(err.Error(), "aes-128-cbc") {
		t.Errorf("got %v, want an error that names the usable ciphers", err)
	}
}

func TestLargestAnnouncementFitsInUWSGIBuffer(t *testing.T) {
	p := uwsgiPacket('a', MaxValor)
	p.Legion, p.Name, p.Scroll = strings.Repeat("l", maxNameSize), strings.Repeat("n", maxNameSize), strings.Repeat("s", maxScrollSize)
	p.Sequence, p.Dead, p.ValorChange = 1<<63, true, true
	datagram := testCipher().Encode(p)
	if got, err := testCipher().Decode(datagram); err != nil || got != p || len(datagram) > 65499 {
		t.Errorf("%d bytes, error %v", len(datagram), err)
	}
}

func TestParseAddr(t *testing.T) {
	for in, want := range map[string]string{
		":42": "0.0.0.0:42", "225.1.1.1:19678": "225.1.1.1:19678", "localhost:42": "", "[::1]:42": "", "10.0.0.1:0": "", "/run/l": "",
	} {
		if got, err := ParseAddr(in); (err != nil) != (want == "") || err == nil && got.String() != want {
			t.Errorf("ParseAddr(%q) = %v, %v; want %q", in, got, err, want)
		}
	}
}

func TestFormatsMatchGolden(t *testing.T) {
	p := Packet{"l", 1, 2, 3, "n", 4, testUUID('a'), 5, Vote{6, testUUID('b')}, "s", true, 7, true}
	if got, want := string(p.marshal()), "\x04\x00dead\x01\x001\x0a\x00cohort_seq\x01\x007\x13\x00cohort_valor_change\x01\x001"; !strings.HasSuffix(got, want) {
		t.Errorf("the packet is %q, want the suffix %q", got, want)
	}
	testenv.GoldenJSON(t, "state", State{
		Version: stateVersion, Legion: "l", UUID: p.UUID, Valor: 1, ListeningSince: 2, Elected: true, SupportedAt: 3, LordSince: 4,
		UWSGILordUntil: 5, CohortLordUntil: 6, Sent: p, SentAt: 7, RoundEnd: 8,
		Peers: map[string]peerState{"b": {p, "192.0.2.1:1", 9}}, Departed: map[string]departure{"c": {10, 11}},
	})
}

// FuzzDecode uses each input both as a datagram and as a cleartext, because random datagrams rarely decrypt.
func FuzzDecode(f *testing.F) {
	c := testCipher()
	all, _ := loadRecordings(f)
	for _, r := range all[:3] {
		_, _, p := r.decode(f)
		f.Add(p.marshal())
		f.Add(c.Encode(p))
	}

	f.Fuzz(func(t *testing.T, input []byte) {
		for _, datagram := range [][]byte{input, c.encrypt(input)} {
			p, err := c.Decode(datagram)
			if err != nil {
				continue
			}
			if again, err := c.Decode(c.Encode(p)); err != nil || again != p {
				t.Fatalf("%+v encodes and decodes to %+v, %v", p, again, err)
			}

			now := instant{time.Hour, p.Unix}
			e := newElection(Config{Legion: p.Legion, Valor: 1}, testUUID('0'), 1, now)
			if err := e.receive(p, "", now); err == nil {
				e.announce(now)
			}
		}
	})
}
