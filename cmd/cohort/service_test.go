package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func writeServiceFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// The gateway runs in every case, and the voter in none.
func TestCommandsUseGatewayOnlyWithoutVoter(t *testing.T) {
	voter := service{configFile: "etc/cohort.ini", dataDir: "voter"}
	gateway := service{configFile: "etc/gateway.ini", dataDir: "gateway"}

	for name, tt := range map[string]struct {
		files       []string
		wantGateway bool
	}{
		"gateway alone":                 {[]string{"etc/gateway.ini"}, true},
		"voter that has never started":  {[]string{"etc/gateway.ini", "etc/cohort.ini"}, false},
		"voter that is down":            {[]string{"etc/gateway.ini", "etc/cohort.ini", "voter/identity"}, false},
		"voter that runs another file":  {[]string{"etc/gateway.ini", "voter/identity"}, false},
		"configuration cannot be found": {[]string{"etc"}, false}, // an error other than ENOENT, also for root
		"no configuration":              {nil, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			t.Setenv("COHORT_DATA", "")
			t.Setenv("COHORT_APP_SOCKET", "")
			if err := os.Mkdir(voter.dataDir, 0o700); err != nil { // as the package does
				t.Fatal(err)
			}
			for _, file := range append(tt.files, "gateway/identity") {
				writeServiceFile(t, file, "")
			}
			serveAs(t, os.Geteuid(), gateway.dataDir)
			c := &cli{service: defaultService(voter, gateway)}

			client, err := c.dial()
			if err == nil {
				_, err = client.Status(t.Context())
			}
			if reached := err == nil; reached != tt.wantGateway {
				t.Errorf("status reached the gateway: %t, want %t (error: %v)", reached, tt.wantGateway, err)
			}

			client, err = c.dialForLock("")
			if err == nil {
				_, err = client.Status(t.Context())
			}
			if reached := err == nil; reached != tt.wantGateway {
				t.Errorf("lock reached the gateway: %t, want %t (error: %v)", reached, tt.wantGateway, err)
			}

			if dir, err := c.findDataDir(); (dir == gateway.dataDir) != tt.wantGateway {
				t.Errorf("recover would use %q (error: %v), want the gateway: %t", dir, err, tt.wantGateway)
			}
		})
	}
}

func TestServicesMatchPackagedUnits(t *testing.T) {
	for unit, s := range map[string]service{"cohort.service": voterService, "cohort-gateway.service": gatewayService} {
		text, err := os.ReadFile("../../packaging/" + unit)
		if err != nil {
			t.Fatal(err)
		}

		want := "\nExecStart=/usr/bin/cohort run " + strings.Join(s.runArgs(s.dataDir), " ") + "\n"
		if !strings.Contains(string(text), want) {
			t.Errorf("%s lacks the line %s", unit, want)
		}
	}
}

func TestGatewayServiceForcesRoleAndDefaultsNameAndPort(t *testing.T) {
	t.Setenv("COHORT_DATA", "")
	hostname, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	gateway := service{configFile: dir + "/gateway.ini", dataDir: dir + "/data"}
	for _, arg := range gatewayService.extraArgs {
		gateway.extraArgs = append(gateway.extraArgs, strings.Replace(arg, "/usr/lib/cohort/", "../../packaging/", 1))
	}

	const common = "[cohort]\ncluster-join = 192.0.2.1:7400\ncluster-secret = 0123456789abcdef0123456789abcdef\n"
	for _, tt := range []struct{ options, node, address string }{
		{"", hostname + "-gateway", ":7402"},
		{"node = web1\ncluster = 192.0.2.9:7500\n", "web1", "192.0.2.9:7500"},
		{"cluster-role = voter\ndata = /var/lib/cohort\n", hostname + "-gateway", ":7402"},
	} {
		writeServiceFile(t, gateway.configFile, common+tt.options)
		cmd := checkCommand(&cli{service: gateway})
		var out strings.Builder
		cmd.SetOut(&out)
		err := cmd.RunE(cmd, nil)

		want := "node " + tt.node + ", data in " + gateway.dataDir + "\ncluster cohort on " + tt.address + ", joins 192.0.2.1:7400, as a client\n"
		if err != nil || !strings.HasPrefix(out.String(), want) {
			t.Errorf("check with %q = %v, with the output\n%s\nwant it to start with\n%s", tt.options, err, &out, want)
		}
	}
}
