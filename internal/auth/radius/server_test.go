//go:build integration

package radius

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/testservers"
)

// users is the FreeRADIUS users file. The attributes after each password are sent in the response.
const users = `alice	Cleartext-Password := "wonderland"
	Reply-Message = "hello alice"
carol	Cleartext-Password := "hunter2"
	Filter-Id = "admins", Class = "staff", Class += "ops", Class += "a,b", Class += 0x00ff, Reply-Message = "private"
sixteen	Cleartext-Password := "0123456789abcdef"
jürgen	Cleartext-Password := "pässwörd"
CORP\erin	Cleartext-Password := "domain"
long	Cleartext-Password := "LONGEST"
short	Cleartext-Password := "short"
	Session-Timeout = 7, User-Name = "Short"
challenge	Cleartext-Password := "challenge"
wordy	Cleartext-Password := "wordy"
	Reply-Message = "TALK", Reply-Message += "TALK", Reply-Message += "TALK"
DEFAULT	Auth-Type := Reject
`

// configuration is the FreeRADIUS configuration. The "old" port signs no responses, as was common before 2024; the
// "strict" port signs all of them.
const configuration = `name = radiusd
prefix = DIR
logdir = DIR
run_dir = DIR
db_dir = DIR
libdir = /usr/lib/freeradius
pidfile = DIR/radiusd.pid
correct_escapes = true
max_request_time = 30
cleanup_delay = 2
max_requests = 65536
hostname_lookups = no
log {
	destination = files
	file = DIR/log
}
security {
	max_attributes = 200
	reject_delay = 0
	status_server = yes
}
thread pool {
	start_servers = 4
	max_servers = 8
	min_spare_servers = 1
	max_spare_servers = 4
	max_requests_per_server = 0
	max_queue_size = 65536
}
clients old {
	client here {
		ipaddr = 127.0.0.0/8
		secret = SECRET
		require_message_authenticator = no
	}
}
clients strict {
	client here {
		ipaddr = 127.0.0.0/8
		secret = SECRET
		require_message_authenticator = yes
	}
}
modules {
	pap { }
	chap { }
	mschap {
		with_ntdomain_hack = yes
	}
	files {
		usersfile = DIR/users
	}
	always handled {
		rcode = handled
	}
}
server default {
	listen {
		type = auth
		ipaddr = 127.0.0.1
		port = OLD
		clients = old
	}
	listen {
		type = auth
		ipaddr = 127.0.0.1
		port = STRICT
		clients = strict
	}
	authorize {
		chap
		mschap
		files
		if (&User-Name == "challenge") {
			update control {
				&Response-Packet-Type := Access-Challenge
			}
			update reply {
				&State := 0x31
			}
			if (&Packet-Dst-Port == STRICT) {
				update reply {
					&Message-Authenticator := 0x00
				}
			}
			handled
		}
		pap
	}
	authenticate {
		Auth-Type PAP {
			pap
		}
		Auth-Type CHAP {
			chap
		}
		Auth-Type MS-CHAP {
			mschap
		}
	}
	post-auth {
		if (&Packet-Dst-Port == STRICT) {
			update reply {
				&Message-Authenticator := 0x00
			}
		}
		Post-Auth-Type REJECT {
			if (&Packet-Dst-Port == STRICT) {
				update reply {
					&Message-Authenticator := 0x00
				}
			}
		}
	}
}
`

// freeradius is a FreeRADIUS test server with its own configuration.
type freeradius struct {
	*testservers.Process
	t                testing.TB
	program          string
	withTLS          bool
	dir              string
	old, strict, tls string // addresses
}

// startFreeRADIUS configures and starts a server in a temporary directory.
func startFreeRADIUS(t testing.TB, withTLS bool) *freeradius {
	t.Helper()
	f := &freeradius{t: t, withTLS: withTLS, program: testenv.RequireProgram(t, "freeradius", "radiusd")}
	f.dir = t.TempDir()
	f.configure()
	f.start()
	return f
}

func (f *freeradius) configure() {
	f.t.Helper()
	ports := []int{testenv.FreePort(f.t), testenv.FreePort(f.t), testenv.FreePort(f.t)}
	f.old, f.strict, f.tls = loopbackAddr(ports[0]), loopbackAddr(ports[1]), loopbackAddr(ports[2])
	text := configuration
	if f.withTLS {
		text += testservers.RADIUSOverTLS
		if err := testservers.Certificates(f.dir); err != nil {
			f.t.Fatal(err)
		}
	}

	text = strings.NewReplacer("DIR", f.dir, "SECRET", secret, "OLD", fmt.Sprint(ports[0]), "STRICT", fmt.Sprint(ports[1]), "TLS", fmt.Sprint(ports[2])).Replace(text)
	known := strings.NewReplacer("LONGEST", strings.Repeat("p", 128), "TALK", strings.Repeat("talk", 60)).Replace(users)
	for name, text := range map[string]string{
		"radiusd.conf": text,
		"users":        known,
		"dictionary":   "$INCLUDE /usr/share/freeradius/dictionary\n",
	} {
		if err := os.WriteFile(filepath.Join(f.dir, name), []byte(text), 0o600); err != nil {
			f.t.Fatal(err)
		}
	}
}

// ruleOverTLS returns the arguments of a rule that connects to the server over TLS.
func (f *freeradius) ruleOverTLS() string {
	return strings.ReplaceAll("realm=R,server="+f.tls+",transport=tls,ca=DIR/ca.pem,cert=DIR/client.pem,key=DIR/client.key", "DIR", f.dir)
}

func loopbackAddr(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }

// start starts the server and waits until it is ready.
func (f *freeradius) start() {
	f.t.Helper()
	log := filepath.Join(f.dir, "log")
	os.Remove(log)
	f.Process = testservers.Run(f.t, exec.Command(f.program, "-f", "-d", f.dir, "-D", f.dir, "-n", "radiusd"), func() bool {
		text, _ := os.ReadFile(log)
		return bytes.Contains(text, []byte("Ready to process requests"))
	}, log)
}
