# promtool test rules: orders that keep failing fire one alert for the tier, with the CA's last error and the next attempt.
rule_files: [rules.yml]
evaluation_interval: 1m
tests:
  # From minute 10 on, the CA cannot connect. From minute 20 on, it limits the tier. At minute 40, an order succeeds.
  - interval: 1m
    input_series:
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x50'}
      - {series: 'tidegate_acme_failed_attempts{instance="a:9090",error="none"}', values: '0x9 stale _x29 0x10'}
      - {series: 'tidegate_acme_failed_attempts{instance="a:9090",error="connection"}', values: '_x10 1 2 2 3x3 4x2 stale'}
      - {series: 'tidegate_acme_failed_attempts{instance="a:9090",error="rateLimited"}', values: '_x20 5x19 stale'}
      - {series: 'tidegate_acme_next_attempt_timestamp_seconds{instance="a:9090"}', values: '2400x50'}
      - {series: 'up{job="tidegate",instance="b:9090"}', values: '1x50'}
      - {series: 'tidegate_acme_failed_attempts{instance="b:9090",error="none"}', values: '0x9 stale _x29 0x10'}
      - {series: 'tidegate_acme_failed_attempts{instance="b:9090",error="connection"}', values: '_x10 1 2 2 3x3 4x2 stale'}
      - {series: 'tidegate_acme_failed_attempts{instance="b:9090",error="rateLimited"}', values: '_x20 5x19 stale'}
      - {series: 'tidegate_acme_next_attempt_timestamp_seconds{instance="b:9090"}', values: '2400x50'}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 24m}
      - {expr: 'ALERTS', eval_time: 41m}
    alert_rule_test:
      - eval_time: 26m
        alertname: TidegateAcmeFailing
        exp_alerts:
          - exp_labels: {severity: warning, error: rateLimited}
            exp_annotations:
              summary: "the tier gets no certificate from its CA: rateLimited, after 5 failed attempt(s)"
              description: >-
                The next attempt is at 1970-01-01 00:40:00 +0000 UTC. `tidegate top` shows the whole error. Fix its cause, and run
                `tidegate renew`. A certificate that the tier has stays in use until it expires.
              page: http://a:9090/#listeners
              manual: docs/acme.md#when-an-order-fails
              runbook_url: ""
  # The third attempt succeeds.
  - interval: 1m
    input_series:
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x30'}
      - {series: 'tidegate_acme_failed_attempts{instance="a:9090",error="none"}', values: '0x4 stale _x2 0x22'}
      - {series: 'tidegate_acme_failed_attempts{instance="a:9090",error="connection"}', values: '_x5 1 2 2 stale'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS[30m])', eval_time: 30m}
