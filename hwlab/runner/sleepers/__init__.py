"""The drill `sleepers`: idle clients wake up and take locks around failovers and planned moves."""
