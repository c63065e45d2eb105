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

// recorded is the packet that uWSGI 2.0.21 sends for subscribe-to = HOST:PORT:example.com.
const recorded = "\xe0\x66\x00\x00\x03\x00key\x0b\x00example.com\x07\x00address\x0f\x00127.0.0.1:19112\x09\x00modifier1\x01\x000\x09\x00modifier2\x01\x000" +
	"\x05\x00cores\x01\x001\x04\x00load\x01\x000\x06\x00weight\x01\x003"

func TestPacketFormatMatchesUWSGI(t *testing.T) {
	p, err := Parse([]byte(recorded))
	want := Server{Host: "example.com", Address: "127.0.0.1:19112", Weight: 3}
	if err != nil || p.Server != want || p.Unsubscribe {
		t.Errorf("Parse = %+v, %v, want %+v", p, err, want)
	}
	if b, err := p.Append(nil, nil); string(b) != recorded || err != nil {
		t.Errorf("Append = %q, %v, want %q", b, err, recorded)
	}

	p, err = Parse([]byte(strings.Replace(recorded, "\x66\x00\x00", "\x66\x00\x01", 1)))
	if err != nil || !p.Unsubscribe {
		t.Errorf("unsubscribe packet = %+v, %v", p, err)
	}

	for i := range recorded {
		if p, err := Parse([]byte(recorded[:i])); err == nil {
			t.Fatalf("%d of %d bytes were accepted as %+v", i, len(recorded), p)
		}
	}
}

func at(seconds int) time.Time { return time.Unix(1e9+int64(seconds), 0) }

func announce(t *testing.T, p *Pool, now time.Time, packet Packet) {
	t.Helper()
	if _, err := p.Apply(packet, now); err != nil {
		t.Fatal(err)
	}
}

func TestPoolBalancesByWeightAndExpiresServers(t *testing.T) {
	p := &Pool{Expiry: 17 * time.Second}
	for address, weight := range map[string]int{"a:1": 1, "b:1": 2, "c:1": 3} {
		announce(t, p, at(0), Packet{Server: Server{Host: "x.org", Address: address, Weight: weight}})
	}
	got := map[string]int{}
	last := ""

	for range 600 {
		servers := p.Lookup("X.org:8080", at(1))
		if len(servers) != 3 {
			t.Fatalf("servers %v", servers)
		}

		got[servers[0].Address]++
		if servers[0].Address == last && last != "c:1" {
			t.Fatalf("%s was chosen twice in a row", last)
		}
		last = servers[0].Address
	}

	if got["a:1"] != 100 || got["b:1"] != 200 || got["c:1"] != 300 {
		t.Errorf("the shares are %v, want 100, 200, 300", got)
	}
	if servers := p.Lookup("y.org", at(1)); servers != nil {
		t.Errorf("servers of another host: %v", servers)
	}

	// An unsubscribed server is removed immediately, and a silent one when it expires.
	announce(t, p, at(10), Packet{Server: Server{Host: "x.org", Address: "a:1", Weight: 1}})
	announce(t, p, at(11), Packet{Server: Server{Host: "x.org", Address: "c:1"}, Unsubscribe: true})
	if servers := p.Lookup("x.org", at(12)); len(servers) != 2 {
		t.Errorf("after an unsubscribe, servers = %v", servers)
	}
	if servers := p.Lookup("x.org", at(18)); len(servers) != 1 || servers[0].Address != "a:1" {
		t.Errorf("after one expired, servers = %v", servers)
	}
	if all := p.All(at(28)); len(all) != 0 || p.count != 0 {
		t.Errorf("after all expired, servers = %v, %d", all, p.count)
	}
}

// The pool rejects new servers once it is full.
func TestFullPoolRejectsNewServers(t *testing.T) {
	p := &Pool{Expiry: time.Hour}
	for i := range maxServers + 1 {
		_, err := p.Apply(Packet{Server: Server{Host: string(rune('a'+i%26)) + ".org", Address: time.Duration(i).String()}}, at(0))
		if (err != nil) != (i == maxServers) {
			t.Fatalf("server %d: %v", i, err)
		}
	}
}

// Expired servers of any host free their places in a full pool.
func TestFullPoolEvictsExpiredServers(t *testing.T) {
	p := &Pool{Expiry: 17 * time.Second}
	for i := range maxServers {
		announce(t, p, at(0), Packet{Server: Server{Host: fmt.Sprint(i, ".org"), Address: "a:1"}})
	}
	late := Packet{Server: Server{Host: "x.org", Address: "a:1"}}
	if _, err := p.Apply(late, at(17)); err == nil {
		t.Error("a full pool accepted another server")
	}
	announce(t, p, at(18), late)
	if all := p.All(at(18)); len(all) != 1 {
		t.Errorf("%d servers subscribed, want 1", len(all))
	}
}

// newKeys generates a signing key and a directory that holds its public key.
func newKeys(t *testing.T, host string) (*Key, *Keys) {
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

func TestPoolVerifiesSignatures(t *testing.T) {
	key, public := newKeys(t, "x.org:80")
	other, _ := newKeys(t, "x.org:80")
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

	p := &Pool{Keys: public, Expiry: time.Minute, MaxClockSkew: time.Minute}
	now := at(0)
	forged := packet("x.org:80", now.Unix(), key)
	forged.signed = bytes.Replace(forged.signed, []byte("a:1"), []byte("b:1"), 1)

	for _, tt := range []struct {
		name   string
		packet Packet
		want   string // substring of the error
	}{
		{"unsigned", packet("x.org:80", now.Unix(), nil), "no signature"},
		{"wrong key", packet("x.org:80", now.Unix(), other), "verification"},
		{"changed", forged, "verification"},
		{"a host without a key", packet("y.org", now.Unix(), key), "no such file"},
		{"old timestamp", packet("x.org:80", now.Unix()-100, key), "1m40s off"},
		{"valid", packet("x.org:80", now.Unix(), key), ""},
		{"replayed", packet("x.org:80", now.Unix(), key), "replayed"},
		{"newer timestamp", packet("x.org:80", now.Unix()+1, key), ""},
	} {
		if _, err := p.Apply(tt.packet, now); (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: %v, want %q", tt.name, err, tt.want)
		}
	}
}

// Replaying captured packets cannot bring back a server that was removed.
func TestReplayCannotRestoreRemovedServer(t *testing.T) {
	key, public := newKeys(t, "x.org")
	p := &Pool{Keys: public, Expiry: 17 * time.Second, MaxClockSkew: time.Minute}
	for _, tt := range []struct {
		now, time int // in seconds
		leaves    bool
		want      string // substring of the error
		there     int
	}{
		{0, 0, false, "", 1},
		{1, 1, true, "", 0},
		{2, 0, false, "replayed", 0},
		{2, 1, true, "", 0},
		{3, 3, false, "", 1},
		{30, 3, false, "replayed", 0}, // the subscription has expired
		{31, 31, false, "", 1},
		{32, 32, true, "", 0},
		{93, 32, false, "off the local clock", 0},
		{94, 94, false, "", 1},
	} {
		b, err := Packet{Server: Server{Host: "x.org", Address: "a:1"}, Time: at(tt.time).Unix(), Unsubscribe: tt.leaves}.Append(nil, key)
		if err != nil {
			t.Fatal(err)
		}

		packet, err := Parse(b)
		if err != nil {
			t.Fatal(err)
		}
		_, err = p.Apply(packet, at(tt.now))
		if there := len(p.All(at(tt.now))); there != tt.there || (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%+v: %v, and %d servers subscribed", tt, err, there)
		}
	}

	if len(p.tombstones) != 0 {
		t.Errorf("tombstones %v did not expire", p.tombstones)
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
			return // the values do not fit into one packet
		}
		if q, err := Parse(again); err != nil || q.Server != p.Server || q.Unsubscribe != p.Unsubscribe {
			t.Errorf("%+v is sent as %+v, %v", p, q, err)
		}
		(&Pool{Expiry: time.Minute}).Apply(p, time.Now()) // only checks for panics
	})
}
