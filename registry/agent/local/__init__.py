"""The services and checks of this node. The catalog is kept equal to them.

The rest of the agent uses `state.LocalState`, the owner of the services and checks. It registers
them (from files and over HTTP), runs the checks, stores their results, and restores everything
after a restart.

    state         the owner: registers services and checks
    file_definitions
                  applies the definitions from files
    record_index  finds the records, and wakes their readers
    installing    adds and removes records
    check_runs    runs the checks, and sets their states
    unsynced      what is not yet written to the catalog
    change_queue  groups changes, so that they share a sync of the disk
    preparing     fills in what a definition omits, validates a check and creates its runner
    maintenance   the checks of maintenance mode
    persistence   keeps registrations in the data directory
    record_file   the file of these registrations
    check_states  keeps the states of checks there
    sourced       follows the lists of the plugins' service sources
    critical_services
                  removes services that stay critical
    anti_entropy  writes the records to the catalog
    sync_reports  learns from the leader when the catalog may have lost them

`registry.agent.records` has the records of one service and one check, and
`registry.agent.checks.scheduler` runs the checks. Neither imports this package.

A registration passes these steps: prepare the records, write to the data directory, install the
records, start the runners. Then the caller awaits `AntiEntropy.flush`, so that the catalog has the
registration before the client gets its answer.
"""
