"""Works out the destinations, rates and prices of calls, independently of the service's rating."""
