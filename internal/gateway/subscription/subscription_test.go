package subscription

import (
	"bytes"
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// recorded is what uWSGI 2.0.21 sends for subscribe-to = HOST:PORT:example.com.
const recorded = "\xe0\x66\x00\x00\x03\x00key\x0b\x00example.com\x07\x00address\x0f\x00127.0.0.1:19112\x09\x00modifier1\x01\x000\x09\x00modifier2\x01\x000" +
	"\x05\x00cores\x01\x001\x04\x00load\x01\x000\x06\x00weight\x01\x003"

func TestPacketsOfUWSGI(t *testing.T) {
	p, err := Parse([]byte(recorded))
	want := Server{Host: "example.com", Address: "127.0.0.1:19112", Weight: 3}
	if err != nil || p.Server != want || p.Leaves {
		t.Errorf("Parse = %+v, %v, want %+v", p, err, want)
	}
	if b, err := p.Append(nil, nil); string(b) != recorded || err != nil {
		t.Errorf("Append = %q, %v, want %q", b, err, recorded)
	}
	p, err = Parse([]byte(strings.Replace(recorded, "\x66\x00\x00", "\x66\x00\x01", 1)))
	if err != nil || !p.Leaves {
		t.Errorf("who leaves is %+v, %v", p, err)
	}
	for i := range recorded {
		if p, err := Parse([]byte(recorded[:i])); err == nil {
			t.Fatalf("%d of %d bytes are taken for %+v", i, len(recorded), p)
		}
	}
}

func at(seconds int) time.Time { return time.Unix(1e9+int64(seconds), 0) }

func announce(t *testing.T, p *Pool, now time.Time, packet Packet) {
	t.Helper()
	if _, err := p.Take(packet, now); err != nil {
		t.Fatal(err)
	}
}

func TestTurns(t *testing.T) {
	p := &Pool{Silent: 17 * time.Second}
	for address, weight := range map[string]int{"a:1": 1, "b:1": 2, "c:1": 3} {
		announce(t, p, at(0), Packet{Server: Server{Host: "x.org", Address: address, Weight: weight}})
	}
	got := map[string]int{}
	last := ""
	for range 600 {
		servers := p.For("X.org:8080", at(1))
		if len(servers) != 3 {
			t.Fatalf("servers %v", servers)
		}
		got[servers[0].Address]++
		if servers[0].Address == last && last != "c:1" {
			t.Fatalf("%s is asked twice in a row", last)
		}
		last = servers[0].Address
	}
	if got["a:1"] != 100 || got["b:1"] != 200 || got["c:1"] != 300 {
		t.Errorf("the shares are %v, want 100, 200, 300", got)
	}
	if servers := p.For("y.org", at(1)); servers != nil {
		t.Errorf("servers of another host: %v", servers)
	}

	// Who leaves is gone at once, and who says nothing a little later.
	announce(t, p, at(10), Packet{Server: Server{Host: "x.org", Address: "a:1", Weight: 1}})
	announce(t, p, at(11), Packet{Server: Server{Host: "x.org", Address: "c:1"}, Leaves: true})
	if servers := p.For("x.org", at(12)); len(servers) != 2 {
		t.Errorf("one has left, and there are %v", servers)
	}
	if servers := p.For("x.org", at(18)); len(servers) != 1 || servers[0].Address != "a:1" {
		t.Errorf("one is silent, and there are %v", servers)
	}
	if all := p.All(at(28)); len(all) != 0 || p.count != 0 {
		t.Errorf("all are silent, and there are %v, %d", all, p.count)
	}
}

// Strangers cannot have everything remembered.
func TestMostServers(t *testing.T) {
	p := &Pool{Silent: time.Hour}
	for i := range mostServers + 1 {
		_, err := p.Take(Packet{Server: Server{Host: string(rune('a'+i%26)) + ".org", Address: time.Duration(i).String()}}, at(0))
		if (err != nil) != (i == mostServers) {
			t.Fatalf("server %d: %v", i, err)
		}
	}
}

// Those who have gone silent make room, whatever hosts they were for.
func TestSilentMakeRoom(t *testing.T) {
	p := &Pool{Silent: 17 * time.Second}
	for i := range mostServers {
		announce(t, p, at(0), Packet{Server: Server{Host: fmt.Sprint(i, ".org"), Address: "a:1"}})
	}
	late := Packet{Server: Server{Host: "x.org", Address: "a:1"}}
	if _, err := p.Take(late, at(17)); err == nil {
		t.Error("one more is taken while all are there")
	}
	announce(t, p, at(18), late)
	if all := p.All(at(18)); len(all) != 1 {
		t.Errorf("%d are there, want 1", len(all))
	}
}

// keys makes a key for signing, and a directory with its public half.
func keys(t *testing.T, host string) (*Key, *Keys) {
	t.Helper()
	private, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalPKIXPublicKey(&private.PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, fileName(host)+".pem"), pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}), 0o600); err != nil {
		t.Fatal(err)
	}
	public, err := ParseKeys("SHA256:" + dir)
	if err != nil {
		t.Fatal(err)
	}
	return &Key{crypto.SHA256, private}, public
}

func TestSignatures(t *testing.T) {
	key, public := keys(t, "x.org:80")
	other, _ := keys(t, "x.org:80")
	packet := func(host string, time int64, by *Key) Packet {
		b, err := Packet{Server: Server{Host: host, Address: "a:1"}, Time: time}.Append(nil, by)
		if err != nil {
			t.Fatal(err)
		}
		p, err := Parse(b)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	p := &Pool{Keys: public, Silent: time.Minute, Skew: time.Minute}
	now := at(0)
	forged := packet("x.org:80", now.Unix(), key)
	forged.signed = bytes.Replace(forged.signed, []byte("a:1"), []byte("b:1"), 1)
	for _, tt := range []struct {
		name   string
		packet Packet
		want   string // of the error
	}{
		{"unsigned", packet("x.org:80", now.Unix(), nil), "no signature"},
		{"another's key", packet("x.org:80", now.Unix(), other), "verification"},
		{"changed", forged, "verification"},
		{"a host without a key", packet("y.org", now.Unix(), key), "no such file"},
		{"an old one", packet("x.org:80", now.Unix()-100, key), "1m40s off"},
		{"a good one", packet("x.org:80", now.Unix(), key), ""},
		{"the same again", packet("x.org:80", now.Unix(), key), "seen before"},
		{"the next", packet("x.org:80", now.Unix()+1, key), ""},
	} {
		if _, err := p.Take(tt.packet, now); (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: %v, want %q", tt.name, err, tt.want)
		}
	}
}

// Whoever has recorded packets cannot bring back a server that is gone.
func TestReplaysOfThoseWhoLeft(t *testing.T) {
	key, public := keys(t, "x.org")
	p := &Pool{Keys: public, Silent: 17 * time.Second, Skew: time.Minute}
	for _, tt := range []struct {
		now, time int // in seconds
		leaves    bool
		want      string // of the error
		there     int
	}{
		{0, 0, false, "", 1},
		{1, 1, true, "", 0},
		{2, 0, false, "seen before", 0},
		{2, 1, true, "", 0},
		{3, 3, false, "", 1},
		{30, 3, false, "seen before", 0}, // it has said nothing for too long
		{31, 31, false, "", 1},
		{32, 32, true, "", 0},
		{93, 32, false, "off the time here", 0},
		{94, 94, false, "", 1},
	} {
		b, err := Packet{Server: Server{Host: "x.org", Address: "a:1"}, Time: at(tt.time).Unix(), Leaves: tt.leaves}.Append(nil, key)
		if err != nil {
			t.Fatal(err)
		}
		packet, err := Parse(b)
		if err != nil {
			t.Fatal(err)
		}
		_, err = p.Take(packet, at(tt.now))
		if there := len(p.All(at(tt.now))); there != tt.there || (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%+v: %v, and %d are there", tt, err, there)
		}
	}
	if len(p.gone) != 0 {
		t.Errorf("%v is kept for longer than a packet counts", p.gone)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(recorded))
	f.Fuzz(func(t *testing.T, b []byte) {
		p, err := Parse(b)
		if err != nil {
			return
		}
		again, err := p.Append(nil, nil)
		if err != nil {
			return // the names fill more than a packet
		}
		if q, err := Parse(again); err != nil || q.Server != p.Server || q.Leaves != p.Leaves {
			t.Errorf("%+v is sent as %+v, %v", p, q, err)
		}
		(&Pool{Silent: time.Minute}).Take(p, time.Now()) //nolint:errcheck // whatever it says
	})
}
