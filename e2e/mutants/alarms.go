package main

const problemAlarmsFile = "internal/telemetry/alarm/problems.go"

// alarmMutants returns the mutants that lose the alarm for a problem of the cluster.
func alarmMutants() []mutant {
	alarmTest := func(run string) suite { return suite{pkg: "./internal/telemetry/alarm", run: run} }
	return []mutant{
		{
			"a delivery that hangs blocks the alarm on the other nodes",
			one(problemAlarmsFile, " && time.Since(m.claimed) < claimTimeout", ""),
			alarmTest("TestPeerTakesOverFailedDelivery"),
		},
		{
			"the alarm for an earlier occurrence of a problem suppresses the next one",
			one(problemAlarmsFile, "time.Since(m.Raised) < q.PreviousAge && ", ""),
			alarmTest("TestEarlierDeliveryDoesNotSuppressRecurrence"),
		},
		{
			"a reload discards a waiting alarm",
			one(problemAlarmsFile, "if o.alarms[m.Channel] != nil {", "if false {"),
			nodeTest("TestProblemAlarmSurvivesInterruptedSender"),
		},
	}
}
