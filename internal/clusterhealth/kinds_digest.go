package clusterhealth

// StateDiffers means that two replicas hold different state at the same log index. It does not disable a node, because
// without a majority it is unknown which one is wrong, and with a majority that node stops.
var StateDiffers = define("state-differs", Degrades)
