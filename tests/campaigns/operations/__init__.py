"""Life cycle campaigns on real processes: what clients see during failovers and reconfiguration.

`make operations` runs these under load, in about an hour, and also `campaign`, `readers` and
`fuzzer` of tests/shared. Run one with `python -m tests.campaigns.operations.NAME`. Its docstring
has the options and the criteria.

    once        no write fails or is applied twice while leaders are killed, also through Nginx
    handover    writes resume after a leader is stopped or killed
    isolate     an isolated leader never reports /primary after its successor has
    members     growing, replacing and shrinking a cluster fails, loses and duplicates no write
    locks       holders never overlap and fencing tokens never fall
    follow      a watch delivers each change once and in order across failovers
    transfers   a state machine applies each acknowledged command once across failovers
    outcomes    results, refusals and failures of commands hold while nodes and programs fail
    memory      nodes stay below their memory limit
    scripts     TTLs and locks of short programs end on time, and the log stays bounded
    closing     enabling TLS and tokens fails no request, and revocation takes under a second
    bursts      costly requests from 1,000 connections cause no election and end no lock
    steady      nor does a port that is full of cheap requests
    sick        a node that runs but cannot work costs callers only a short delay
    slips       an operator's mistake in a procedure of the manual loses no write

`soak` has a target of its own.
"""
