package alarm

import (
	"bufio"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"math/big"
	"mime"
	"mime/quotedprintable"
	"net"
	"net/mail"
	"strings"
	"sync"
	"testing"
	"time"
)

// fakeSMTPServer accepts email from one client at a time.
type postOffice struct {
	secured *tls.Config // nil disables STARTTLS
	refuse  string      // reply that rejects RCPT; empty accepts
	dead    string      // recipient to reject; empty rejects all

	verbs  []string // commands received
	client string   // the client's EHLO name
	mail   string
}

func (p *postOffice) serve(l net.Listener) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		p.talk(conn)
		conn.Close()
	}
}

func (p *postOffice) talk(conn net.Conn) {
	fmt.Fprint(conn, "220 mailserver\r\n")
	lines := bufio.NewReader(conn)
	for {
		line, err := lines.ReadString('\n')
		if err != nil {
			return
		}
		verb, _, _ := strings.Cut(strings.TrimSpace(line), " ")
		p.verbs = append(p.verbs, verb)
		answer := "250 ok"
		switch verb {
		case "EHLO":
			p.client = strings.Fields(line)[1]
			if _, already := conn.(*tls.Conn); p.secured != nil && !already {
				answer = "250-mailserver\r\n250 STARTTLS"
			} else {
				answer = "250-mailserver\r\n250 AUTH PLAIN"
			}
		case "STARTTLS":
			fmt.Fprint(conn, "220 continue\r\n")
			conn = tls.Server(conn, p.secured)
			lines = bufio.NewReader(conn)
			continue
		case "AUTH":
			answer = "235 welcome"
		case "RCPT":
			if p.refuse != "" && strings.Contains(line, p.dead) {
				answer = p.refuse
			}
		case "DATA":
			fmt.Fprint(conn, "354 continue\r\n")
			for line := ""; line != ".\r\n"; {
				if line, err = lines.ReadString('\n'); err != nil {
					return
				}
				p.mail += line
			}
		case "QUIT":
			fmt.Fprint(conn, "221 bye\r\n")
			return
		}
		fmt.Fprint(conn, answer+"\r\n")
	}
}

// selfSignedTLSConfig returns a server configuration with an untrusted certificate.
func anyCertificate(t *testing.T) *tls.Config {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	cert := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, cert, cert, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
}

func TestMail(t *testing.T) {
	const to = "a smtp://10.0.0.25;mail_to=ops@example.com,Joe <joe@example.com>;mail_from=cohort@example.com"
	for name, tt := range map[string]struct {
		line    string
		secured bool
		refuse  string
		heard   string // SMTP commands that the server should receive
		want    string // expected error substring
	}{
		"plain":                            {to, false, "", "EHLO MAIL RCPT RCPT DATA QUIT", ""},
		"login over TLS":                   {to + ";ssl_insecure=1;auth_user=u;auth_pass=welcome", true, "", "EHLO STARTTLS EHLO AUTH MAIL RCPT RCPT DATA QUIT", ""},
		"login without TLS":                {to + ";auth_user=u;auth_pass=welcome", false, "", "EHLO", "refusing to send the password"},
		"ssl without STARTTLS":             {to + ";ssl=1", false, "", "EHLO", "does not support STARTTLS"},
		"untrusted certificate":            {to, true, "", "EHLO STARTTLS EHLO MAIL RCPT RCPT DATA QUIT", ""},
		"ssl with untrusted certificate":   {to + ";ssl=1", true, "", "EHLO STARTTLS", "certificate"},
		"login with untrusted certificate": {to + ";auth_user=u;auth_pass=welcome", true, "", "EHLO STARTTLS", "certificate"},
		"all recipients rejected":          {to, false, "550 nobody", "EHLO MAIL RCPT RCPT", `550 "nobody"`},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, parsed(t, tt.line), func(w *world) {
				office := &postOffice{refuse: tt.refuse}
				if tt.secured {
					office.secured = anyCertificate(t)
				}
				l, err := w.net.Host("mailserver", "10.0.0.25").Listen(":25")
				if err != nil {
					t.Fatal(err)
				}
				var open sync.WaitGroup
				open.Go(func() { office.serve(l) })

				e := badGateway()
				e.Text = "ein Föhn\r\nBcc: all@example.com\r\n.\r\nQUIT"
				err = w.alarms[0].tell(w.t.Context(), w.prepared(e))
				l.Close()
				open.Wait()
				if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
					t.Errorf("the mail: %v, want %q", err, tt.want)
				}
				if got := strings.Join(office.verbs, " "); got != tt.heard {
					t.Errorf("the server received %s, want %s", got, tt.heard)
				}
				if err == nil {
					checkMail(t, office.mail)
				}
			})
		})
	}
}

// One rejected recipient does not prevent delivery to the others.
func TestMailToOneWhoIsGone(t *testing.T) {
	bubble(t, parsed(t, "a smtp://10.0.0.25;mail_to=gone@example.com,ops@example.com"), func(w *world) {
		office := &postOffice{refuse: "550 nobody", dead: "gone@"}
		l, err := w.net.Host("mailserver", "10.0.0.25").Listen(":25")
		if err != nil {
			t.Fatal(err)
		}
		var open sync.WaitGroup
		open.Go(func() { office.serve(l) })
		err = w.alarms[0].tell(w.t.Context(), w.prepared(badGateway()))
		l.Close()
		open.Wait()
		if err != nil || office.mail == "" {
			t.Errorf("the mail: %v, and the server received %q", err, office.mail)
		}
		if said := w.said.String(); !strings.Contains(said, "gone@example.com") || strings.Contains(said, "ops@") {
			t.Errorf("the log must name only the rejected recipient: %s", said)
		}
		if !strings.ContainsAny(office.client, ".:") {
			t.Errorf("EHLO name %q has no domain, which servers reject", office.client)
		}
	})
}

// A server that sends an endless line cannot exhaust memory.
func TestMailServerThatTalksOn(t *testing.T) {
	bubble(t, parsed(t, "a smtp://10.0.0.25;mail_to=ops@example.com"), func(w *world) {
		l, err := w.net.Host("mailserver", "10.0.0.25").Listen(":25")
		if err != nil {
			t.Fatal(err)
		}
		said := make(chan int)
		go func() {
			conn, err := l.Accept()
			if err != nil {
				t.Error(err)
			}
			defer conn.Close()
			sum := 0
			for word := make([]byte, 64<<10); err == nil && sum < 64<<20; {
				var n int
				n, err = conn.Write(word)
				sum += n
			}
			said <- sum
		}()
		err = w.alarms[0].tell(w.t.Context(), w.prepared(badGateway()))
		if sum := <-said; err == nil || sum > 2<<20 {
			t.Errorf("%d bytes of the greeting were read, %v", sum, err)
		}
		l.Close()
	})
}

// checkMail verifies that the event's text did not inject headers or SMTP commands.
func checkMail(t *testing.T, text string) {
	m, err := mail.ReadMessage(strings.NewReader(text))
	if err != nil {
		t.Fatalf("%v:\n%s", err, text)
	}
	subject, err := new(mime.WordDecoder).DecodeHeader(m.Header.Get("Subject"))
	if err != nil || subject != "5xx on n1: ein Föhn" || m.Header.Get("Bcc") != "" || m.Header.Get("To") != "ops@example.com, joe@example.com" {
		t.Errorf("the header is %v, with the subject %q (%v)", m.Header, subject, err)
	}
	body, err := io.ReadAll(quotedprintable.NewReader(m.Body))
	if err != nil || !strings.HasPrefix(string(body), "ein Föhn\r\nBcc: all@example.com\r\n") || !strings.Contains(string(body), "\r\nrequest: GET http://example.com/pay?token=[hidden]\r\n") {
		t.Errorf("the body is %q (%v)", body, err)
	}
}
