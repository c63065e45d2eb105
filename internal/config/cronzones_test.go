package config

import (
	"testing"
	"time"
)

func TestComparedHasMachineZoneOnlyIfLegionJobDependsOnIt(t *testing.T) {
	for _, tt := range []struct {
		legion, option, job string
		want                bool
	}{
		{"web 1", "--legion-cron", "web @daily true", true},
		{"web 1", "--cron2", "legion=web,hour=4 true", true},
		{"web 1", "--cron2", "legion=web,hour=4,tz=UTC true", false},
		{"web 1", "--legion-cron", "web @every 1h true", false},
		{"web 1", "--cron", "@daily true", false},
		{"web 0", "--legion-cron", "web @daily true", false},
	} {
		c, err := Load("", []string{"--legion", tt.legion, tt.option, tt.job}, func(string) (string, bool) { return "", false })
		if err != nil {
			t.Fatal(err)
		}

		if zones := c.Compared().Zones; (len(zones) > 0) != tt.want || (tt.want && zones["web"] != time.Local) {
			t.Errorf("%+v: zones %v", tt, zones)
		}
	}
}
