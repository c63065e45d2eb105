package main

import "slices"

// mutants returns all mutants, grouped by component.
func mutants() []mutant {
	return slices.Concat(
		memcachedMutants(),
		leadershipMutants(),
		forgottenConnectionMutants(),
		leaseFSMMutants(),
		holderMutants(),
		granterMutants(),
		lockServiceMutants(),
		alarmMutants(),
		apiClientMutants(),
		sealMutants(),
		guardianMutants(),
		jobUserMutants(),
		raftMutants(),
		clusterMutants(),
		yieldingMutants(),
		clusterIDMutants(),
		requestMutants(),
		authMutants(),
		gatewayMutants(),
		linkMutants(),
		webdavMutants(),
		davLockMutants(),
		rateLimitMutants(),
		allowanceMutants(),
		electionMutants(),
		uwsgiLegionMutants(),
		lockClientMutants(),
		configDiffMutants(),
		rolloutMutants(),
		powerCutMutants(),
		diagnosisMutants(),
		pendingWriteMutants(),
	)
}
