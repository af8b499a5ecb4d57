# promtool test rules: a certificate is told of when it should have been renewed, however long it lives, and wakes somebody in the last
# night.
rule_files: [rules.yml]
evaluation_interval: 6h
tests:
  # Six days each, renewed every three; the last one is not.
  - interval: 1h
    input_series:
      - {series: 'tidegate:manual{url="https://git.example.com/tidegate"}', values: '1x300'}
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x450'}
      - series: 'tidegate_certificate_not_before_timestamp_seconds{instance="a:9090",listener="mqtts",certificate="CN=x"}'
        values: '0x71 259200x71 518400x300'
      - series: 'tidegate_certificate_expiry_timestamp_seconds{instance="a:9090",listener="mqtts",certificate="CN=x"}'
        values: '518400x71 777600x71 1036800x300'
      - series: 'tidegate_client_ca_not_before_timestamp_seconds{instance="a:9090",listener="mqtts"}'
        values: '0x71 259200x71 518400x300'
      - series: 'tidegate_client_ca_expiry_timestamp_seconds{instance="a:9090",listener="mqtts"}'
        values: '518400x71 777600x71 1036800x300'
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 66h}
      - {expr: 'ALERTS', eval_time: 138h}
      - {expr: 'ALERTS', eval_time: 258h}
      - expr: 'sum by (alertname, severity) (ALERTS{alertstate="firing"})'
        eval_time: 270h
        exp_samples:
          - {labels: '{alertname="TidegateCertificateExpires",severity="warning"}', value: 1}
          - {labels: '{alertname="TidegateClientCaExpires",severity="warning"}', value: 1}
      - expr: 'sum by (alertname, severity) (ALERTS{alertstate="firing"})'
        eval_time: 282h
        exp_samples:
          - {labels: '{alertname="TidegateCertificateExpires",severity="critical"}', value: 1}
          - {labels: '{alertname="TidegateClientCaExpires",severity="warning"}', value: 1}
    alert_rule_test:
      - eval_time: 270h
        alertname: TidegateCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, listener: mqtts}
            exp_annotations:
              summary: "the certificate of listener mqtts expires in 18h 0m 0s"
              description: >-
                Replace the files on all instances; tidegate reads them without a reload. For a certificate of [acme], `tidegate top` shows why it
                is not renewed. The alert stays until no instance uses the old certificate.
              page: http://a:9090/#listeners
              manual: docs/certificates.md#renewal
              runbook_url: https://git.example.com/tidegate/docs/certificates.md#renewal
  # 90 days, renewed with 30 left, or not.
  - interval: 1h
    input_series:
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x2200'}
      - series: 'tidegate_certificate_not_before_timestamp_seconds{instance="a:9090",listener="mqtts",certificate="CN=x"}'
        values: '0x2200'
      - series: 'tidegate_certificate_expiry_timestamp_seconds{instance="a:9090",listener="mqtts",certificate="CN=x"}'
        values: '7776000x2200'
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 61d}
      - {expr: 'ALERTS', eval_time: 75d}
      - expr: 'sum by (alertname, severity) (ALERTS{alertstate="firing"})'
        eval_time: 77d
        exp_samples: [{labels: '{alertname="TidegateCertificateExpires",severity="warning"}', value: 1}]
  # Automatic certificates of 90, 64 and 45 days begin with a third left. Even a renewal that is two days late fires no alert.
  - interval: 1h
    input_series:
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x48'}
      - series: 'tidegate_certificate_not_before_timestamp_seconds{instance="a:9090",listener="mqtts",certificate="CN=90"}'
        values: '-5184000+0x48'
      - series: 'tidegate_certificate_expiry_timestamp_seconds{instance="a:9090",listener="mqtts",certificate="CN=90"}'
        values: '2592000+0x48'
      - series: 'tidegate_certificate_not_before_timestamp_seconds{instance="a:9090",listener="mqtts",certificate="CN=64"}'
        values: '-3686400+0x48'
      - series: 'tidegate_certificate_expiry_timestamp_seconds{instance="a:9090",listener="mqtts",certificate="CN=64"}'
        values: '1843200+0x48'
      - series: 'tidegate_certificate_not_before_timestamp_seconds{instance="a:9090",listener="mqtts",certificate="CN=45"}'
        values: '-2592000+0x48'
      - series: 'tidegate_certificate_expiry_timestamp_seconds{instance="a:9090",listener="mqtts",certificate="CN=45"}'
        values: '1296000+0x48'
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 2d}
