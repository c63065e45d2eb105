//go:build integration

package uwsgilegion

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

// legacyProviderConfig enables Blowfish in OpenSSL 3.
const legacyProviderConfig = "openssl_conf = init\n[init]\nproviders = list\n[list]\ndefault = on\nlegacy = on\n[on]\nactivate = 1\n"

// startUWSGI starts a uWSGI node of valor 10 in the legion of cfg.
func startUWSGI(t *testing.T, cfg Config, addr netip.AddrPort, cipher string) {
	dir := t.TempDir()
	openssl := filepath.Join(dir, "openssl.cnf")
	if err := os.WriteFile(openssl, []byte(legacyProviderConfig), 0o600); err != nil {
		t.Fatal(err)
	}

	cmd := exec.Command(testenv.RequireProgram(t, "uwsgi-core", "uwsgi"), "--master", "--socket", filepath.Join(dir, "socket"),
		"--legion", fmt.Sprintf("l %s 10 %s", addr, cipher), "--legion-freq", fmt.Sprint(cfg.Freq.Seconds()), "--legion-scroll", "l from uwsgi")
	for _, node := range cfg.Nodes {
		cmd.Args = append(cmd.Args, "--legion-node", "l "+node.String())
	}

	cmd.Env, cmd.Stderr = append(os.Environ(), "OPENSSL_CONF="+openssl), t.Output()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // it may have exited
		_ = cmd.Wait()
	})
}

func loopbackConfig(t *testing.T, freq time.Duration, members int) Config {
	cfg := Config{Legion: "l", Name: "cohort", Cipher: testCipher(), Valor: 20, Freq: freq}
	for range members {
		cfg.Nodes = append(cfg.Nodes, netip.MustParseAddrPort(testenv.FreeAddr(t)))
	}
	cfg.Addr = cfg.Nodes[0]
	return cfg
}

func awaitView(t *testing.T, m *runningMember, ok func(View) bool) {
	t.Helper()
	for deadline := time.Now().Add(20 * time.Second); !ok(m.View()); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out with %+v", m.View())
		}
	}
}

func TestEveryCipherWorksWithUWSGI(t *testing.T) {
	t.Parallel()
	var members []*runningMember
	for _, name := range []string{"bf-cbc", "bf", "blowfish", "aes-128-cbc", "aes-192-cbc", "AES-256-CBC", "aes128", "aes192", "aes256"} {
		const secret, iv = "a:secret-of-28-bytes-in-all.", "an iv"
		cfg := loopbackConfig(t, time.Second, 2)
		cfg.Name = name
		cfg.Cipher, _ = NewCipher(name, secret, iv)
		startUWSGI(t, cfg, cfg.Nodes[1], name+":"+secret+" "+iv)
		members = append(members, startMember(t, cfg, Deps{}, nil))
	}

	for _, m := range members {
		awaitView(t, m, func(v View) bool { return v.Elected && v.Votes == 2 && v.Peers[0].Scroll == "from uwsgi" })
		m.SetValor(0)
	}
	for _, m := range members { // agreement shows that uWSGI has dropped the previous valor
		awaitView(t, m, func(v View) bool { return v.UWSGILord && v.Votes == 2 })
	}
}

func TestStaggeredMembersDoNotSilenceUWSGI(t *testing.T) {
	t.Parallel()
	cfg := loopbackConfig(t, DefaultFreq, 6)
	var m *runningMember
	for _, cfg.Addr = range cfg.Nodes[2:] {
		m = startMember(t, cfg, Deps{}, nil)
		time.Sleep(DefaultFreq / 4)
	}

	for _, addr := range cfg.Nodes[:2] {
		startUWSGI(t, cfg, addr, "aes-128-cbc:secret")
	}
	awaitView(t, m, func(v View) bool { return v.Votes == 6 })

	for end := time.Now().Add(3 * DefaultFreq); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		for _, p := range m.View().Peers {
			if p.Age > 2*DefaultFreq {
				t.Fatalf("a member is silent: %+v", p)
			}
		}
	}
}

// The test runs itself again in a network namespace, so that its packets do not leave the machine.
func TestMembersShareMulticastAddressWithUWSGI(t *testing.T) {
	t.Parallel()
	const marker = "COHORT_TEST_IN_NAMESPACE"
	if os.Getenv(marker) == "" {
		testenv.RequireProgram(t, "uwsgi-core", "uwsgi")
		testenv.RequireProgram(t, "ip")
		if os.Geteuid() != 0 {
			testenv.SkipOrFail(t, "a network namespace needs root")
		}

		cmd := exec.Command("sh", "-ec", `ip link set lo up multicast on; ip route add 224.0.0.0/4 dev lo; exec "$@"`,
			"sh", os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env, cmd.SysProcAttr = append(os.Environ(), marker+"=1"), &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}

	group := netip.MustParseAddrPort("225.1.1.1:19678")
	cfg := Config{Legion: "l", Name: "cohort", Addr: group, Nodes: []netip.AddrPort{group}, Cipher: testCipher(), Valor: 20, Freq: time.Second}
	startUWSGI(t, cfg, group, "aes-128-cbc:secret")
	startMember(t, cfg, Deps{}, nil)
	cfg.Valor++
	awaitView(t, startMember(t, cfg, Deps{}, nil), func(v View) bool { return v.Elected && v.Votes == 3 })
}
