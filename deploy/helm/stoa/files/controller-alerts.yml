# Alerts for the Kubernetes controller. `runbook` is a path in the Stoa repository.
groups:
  - name: stoa-controller
    rules:
      - alert: StoaControllerDown
        expr: absent(stoa_controller_leader) or max without (instance) (stoa_controller_leader) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: No controller is active in {{ $labels.namespace }}.
          description: Nodes keep serving, but upgrades, scaling, volume growth and certificate renewal have stopped.
          runbook: docs/operations/runbook.md#stoacontrollerdown

      - alert: StoaControllerWarning
        expr: max without (instance) (stoa_controller_warning) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The controller in {{ $labels.namespace }} reports {{ $labels.reason }}.
          description: Run `kubectl events --types Warning` in that namespace for the details.
          runbook: docs/operations/runbook.md#stoacontrollerwarning
