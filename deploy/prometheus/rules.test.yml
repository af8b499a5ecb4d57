# promtool test rules: alerts that no recorded incident has (incidents.test.yml), and what must not fire. Each test lists all that fire.
rule_files: [rules.yml]
evaluation_interval: 15s
tests:
  # The only target has left DNS, and with it its series.
  - interval: 15s
    input_series:
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x8 _x40'}
    promql_expr_test:
      - {expr: 'sum by (alertname) (ALERTS{alertstate="firing"})', eval_time: 2m}
      - expr: 'sum by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples: [{labels: '{alertname="TidegateTierDown"}', value: 1}]

  # Of three tiers, x leaves discovery, the static targets of y stop answering, and z replaces its only pod. Nobody brings x back.
  - interval: 15s
    input_series:
      - {series: 'tidegate:manual{url="https://git.example.com/tidegate"}', values: '1x300'}
      - {series: 'up{job="tidegate",namespace="x",instance="a:9090"}', values: '1x8 stale'}
      - {series: 'up{job="tidegate",namespace="y",instance="b:9090"}', values: '1x8 0x40 1x260'}
      - {series: 'up{job="tidegate",namespace="y",instance="c:9090"}', values: '1x8 0x40 1x260'}
      - {series: 'up{job="tidegate",namespace="z",instance="d:9090"}', values: '1x80 stale'}
      - {series: 'up{job="tidegate",namespace="z",instance="e:9090"}', values: '_x83 1x220'}
    promql_expr_test:
      - expr: 'sum by (alertname, namespace, severity) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="TidegateTierDown",namespace="x",severity="critical"}', value: 1}
          - {labels: '{alertname="TidegateTierDown",namespace="y",severity="critical"}', value: 1}
      - {expr: 'count_over_time(ALERTS{alertstate="firing",namespace="z"}[1h])', eval_time: 1h}
      - {expr: ALERTS, eval_time: 65m}
    alert_rule_test:
      - eval_time: 1h
        alertname: TidegateTierDown
        exp_alerts:
          - exp_labels: {severity: critical, namespace: x}
            exp_annotations:
              summary: "no instance of tidegate answers in x"
              description: >-
                If clients cannot connect either, log in to an instance and run `systemctl status tidegate`. Otherwise Prometheus does not
                reach or find the instances: see its targets.
              page: "#instances"
              manual: docs/troubleshooting.md#failure-behaviour
              runbook_url: https://git.example.com/tidegate/docs/troubleshooting.md#failure-behaviour

  # Tier x is down from minute 2 on. Tier y follows at minute 6, is back at minute 10, and leaves discovery at minute 14, as x does.
  - interval: 15s
    input_series:
      - {series: 'up{job="tidegate",namespace="x",instance="a:9090"}', values: '1x8 0x47 stale'}
      - {series: 'up{job="tidegate",namespace="y",instance="b:9090"}', values: '1x24 0x15 1x15 stale'}
    promql_expr_test:
      - expr: 'sum by (alertname, namespace) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="TidegateTierDown",namespace="x"}', value: 1}
          - {labels: '{alertname="TidegateTierDown",namespace="y"}', value: 1}
      # The alert of x does not end when y fails or returns. Once no tier is remembered, the one without a namespace follows without a gap.
      - expr: 'max_over_time(absent(ALERTS{alertstate="firing",namespace="x"})[55m:15s])'
        eval_time: 1h
      - expr: 'max_over_time(absent(ALERTS{alertstate="firing"})[85m:15s])'
        eval_time: 90m

  # A failed instance has left DNS, so it is no longer a target. The other tier is well, and one of its members has said goodbye.
  - interval: 15s
    input_series:
      - {series: 'tidegate:manual{url="https://git.example.com/tidegate"}', values: '1x300'}
      - {series: 'up{job="tidegate",namespace="x",instance="a:9090"}', values: '1x40'}
      - {series: 'up{job="tidegate",namespace="x",instance="b:9090"}', values: '1x40'}
      - {series: 'tidegate_cluster_members{namespace="x",instance="a:9090",state="alive"}', values: '1x40'}
      - {series: 'tidegate_cluster_members{namespace="x",instance="b:9090",state="alive"}', values: '1x40'}
      - {series: 'tidegate_cluster_members{namespace="x",instance="a:9090",state="lost"}', values: '0x8 1x32'}
      - {series: 'up{job="tidegate",namespace="y",instance="c:9090"}', values: '1x40'}
      - {series: 'tidegate_cluster_members{namespace="y",instance="c:9090",state="alive"}', values: '0x40'}
      - {series: 'tidegate_cluster_members{namespace="y",instance="c:9090",state="gone"}', values: '1x40'}
    alert_rule_test:
      - eval_time: 8m
        alertname: TidegateMemberLost
        exp_alerts:
          - exp_labels: {severity: warning, namespace: x}
            exp_annotations:
              summary: "1 instance(s) ended without a goodbye"
              description: >-
                The page shows which. The clients have moved to the other instances. Start the instance again; if it is gone for good, check
                that the DNS name of the clients does not have its address, and run `tidegate reload --all`.
              page: http://a:9090/#instances
              manual: docs/troubleshooting.md#instances-and-configuration
              runbook_url: https://git.example.com/tidegate/docs/troubleshooting.md#instances-and-configuration
    promql_expr_test:
      - expr: 'sum by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 8m
        exp_samples: [{labels: '{alertname="TidegateMemberLost"}', value: 1}]

  # The brokers of pool x have split, and those of pool y forbid the probe. Both instances see it.
  - interval: 15s
    input_series:
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x60'}
      - {series: 'tidegate_pool_split{instance="a:9090",pool="x"}', values: '1x60'}
      - {series: 'tidegate_pool_split{instance="b:9090",pool="x"}', values: '1x60'}
      - {series: 'tidegate_pool_split{instance="a:9090",pool="y"}', values: '0x60'}
      - {series: 'tidegate_pool_routing_probe_refused{instance="a:9090",pool="x"}', values: '0x60'}
      - {series: 'tidegate_pool_routing_probe_refused{instance="a:9090",pool="y"}', values: '3x60'}
    promql_expr_test:
      - expr: 'sum by (alertname, pool) (ALERTS{alertstate="firing"})'
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="TidegateBrokersSplit",pool="x"}', value: 1}
          - {labels: '{alertname="TidegateRoutingProbeRefused",pool="y"}', value: 1}

  # DNS has never had a broker for this instance.
  - interval: 15s
    input_series:
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x60'}
      - {series: 'tidegate_discovery_endpoints{instance="a:9090",pool="emqx"}', values: '0x40'}
    promql_expr_test:
      - expr: 'sum by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples: [{labels: '{alertname="TidegateNoEndpoint"}', value: 1}]

  # The only broker of pool x hangs. That of pool y is on trial, and takes clients.
  - interval: 15s
    input_series:
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x20'}
      - {series: 'tidegate_endpoint_state{instance="a:9090",pool="x",endpoint="b1",state="up"}', values: '0x20'}
      - {series: 'tidegate_endpoint_state{instance="a:9090",pool="x",endpoint="b1",state="half_open"}', values: '1x20'}
      - {series: 'tidegate_endpoint_last_resort{instance="a:9090",pool="x",endpoint="b1"}', values: '1x20'}
      - {series: 'tidegate_endpoint_state{instance="a:9090",pool="y",endpoint="b1",state="up"}', values: '0x20'}
      - {series: 'tidegate_endpoint_state{instance="a:9090",pool="y",endpoint="b1",state="half_open"}', values: '1x20'}
      - {series: 'tidegate_endpoint_last_resort{instance="a:9090",pool="y",endpoint="b1"}', values: '0x20'}
    promql_expr_test:
      - expr: 'sum by (alertname, pool) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples: [{labels: '{alertname="TidegateNoEndpoint",pool="x"}', value: 1}]

  # Local ports: x is near the end, and y has a wider range.
  - interval: 15s
    input_series:
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x60'}
      - {series: 'tidegate_endpoint_source_ports_fast_free{namespace="x",instance="a:9090",pool="emqx",endpoint="b1"}', values: '4000x40'}
      - {series: 'tidegate_endpoint_source_ports_fast_free{namespace="y",instance="a:9090",pool="emqx",endpoint="b1"}', values: '25296x40'}
      - {series: 'tidegate_local_ports_fast{namespace="x",instance="a:9090"}', values: '28232x40'}
      - {series: 'tidegate_local_ports_fast{namespace="y",instance="a:9090"}', values: '55296x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 2m
        exp_samples:
          - labels: 'ALERTS{alertname="TidegateSourcePorts",alertstate="firing",severity="warning",namespace="x",instance="a:9090",pool="emqx",endpoint="b1"}'
            value: 1

  # Local ports: both have 12 000 connections to a broker, and x has a kernel on which only half of the ports are fast.
  - interval: 15s
    input_series:
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x60'}
      - {series: 'tidegate_endpoint_source_ports_free{namespace="x",instance="a:9090",pool="emqx",endpoint="b1"}', values: '16232x40'}
      - {series: 'tidegate_endpoint_source_ports_fast_free{namespace="x",instance="a:9090",pool="emqx",endpoint="b1"}', values: '2116x40'}
      - {series: 'tidegate_local_ports{namespace="x",instance="a:9090"}', values: '28232x40'}
      - {series: 'tidegate_local_ports_fast{namespace="x",instance="a:9090"}', values: '14116x40'}
      - {series: 'tidegate_endpoint_source_ports_free{namespace="y",instance="a:9090",pool="emqx",endpoint="b1"}', values: '16232x40'}
      - {series: 'tidegate_endpoint_source_ports_fast_free{namespace="y",instance="a:9090",pool="emqx",endpoint="b1"}', values: '16232x40'}
      - {series: 'tidegate_local_ports{namespace="y",instance="a:9090"}', values: '28232x40'}
      - {series: 'tidegate_local_ports_fast{namespace="y",instance="a:9090"}', values: '28232x40'}
    promql_expr_test:
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 2m
        exp_samples:
          - labels: 'ALERTS{alertname="TidegateSourcePorts",alertstate="firing",severity="warning",namespace="x",instance="a:9090",pool="emqx",endpoint="b1"}'
            value: 1

  # Members: a gets nothing from one, two have one name, one has another pool, one is unreachable. Each is one alert, however many report it.
  - interval: 15s
    input_series:
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x60'}
      - {series: 'tidegate_cluster_members{instance="a:9090",state="alive"}', values: '1x60'}
      - {series: 'tidegate_cluster_members{instance="a:9090",state="indirect"}', values: '1x60'}
      - {series: 'tidegate_cluster_name_taken{instance="a:9090"}', values: '1x60'}
      - {series: 'tidegate_cluster_name_taken{instance="b:9090"}', values: '1x60'}
      - {series: 'tidegate_cluster_name_taken{instance="c:9090"}', values: '0x60'}
      - {series: 'tidegate_cluster_differing_pools{instance="a:9090",member="lb-3"}', values: '1x60'}
      - {series: 'tidegate_cluster_differing_pools{instance="b:9090",member="lb-3"}', values: '1x60'}
      - {series: 'tidegate_cluster_differing_pools{instance="b:9090",member="lb-1"}', values: '0x60'}
      - {series: 'tidegate_name_candidates{instance="a:9090",state="unreachable"}', values: '1x60'}
      - {series: 'tidegate_name_candidates{instance="b:9090",state="unreachable"}', values: '1x60'}
      - {series: 'tidegate_name_candidates{namespace="y",instance="c:9090",state="fuller"}', values: '1x60'}
      - {series: 'tidegate_cluster_restarts_total{instance="a:9090"}', values: '0x40 1x20'}
    promql_expr_test:
      - expr: 'sum by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="TidegateMemberIndirect"}', value: 1}
          - {labels: '{alertname="TidegateNameTaken"}', value: 1}
          - {labels: '{alertname="TidegateMemberUnlisted"}', value: 1}
          - {labels: '{alertname="TidegateConfigurationDiffers"}', value: 1}
          - {labels: '{alertname="TidegateInternalError"}', value: 1}
          - {labels: '{alertname="TidegateGossipRestarted"}', value: 1}

  # The old process of x keeps most clients for hours, and then loses them. In y, one scrape has the moving clients in both processes.
  - interval: 1m
    input_series:
      - {series: 'up{job="tidegate",namespace="x",instance="a:9090"}', values: '1x100'}
      - {series: 'tidegate_connections_joined{namespace="x",instance="a:9090",listener="mqtts"}', values: '100x4 20x95'}
      - {series: 'tidegate_old_process_connections{namespace="x",instance="a:9090"}', values: '0x4 80x84 0x10'}
      - {series: 'tidegate_connections_joined{namespace="y",instance="b:9090",listener="mqtt"}', values: '100x100'}
      - {series: 'tidegate_old_process_connections{namespace="y",instance="b:9090"}', values: '0x59 100 0x39'}
    promql_expr_test:
      - {expr: 'sum by (alertname) (max_over_time(ALERTS[2h]))', eval_time: 89m}
      - expr: 'sum by (alertname, namespace) (ALERTS{alertstate="firing"})'
        eval_time: 96m
        exp_samples: [{labels: '{alertname="TidegateClientsLost",namespace="x"}', value: 1}]

  # The clock of one instance is an hour off.
  - interval: 15s
    input_series:
      - {series: 'tidegate:manual{url="https://git.example.com/tidegate"}', values: '1x300'}
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x60'}
      - {series: 'tidegate_cluster_clock_skew_seconds{instance="a:9090"}', values: '0.2x60'}
      - {series: 'tidegate_cluster_clock_skew_seconds{instance="b:9090"}', values: '-3600x60'}
    alert_rule_test:
      - eval_time: 12m
        alertname: TidegateClockSkew
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "the clocks of the instances are 1h 0m 0s apart"
              description: >-
                Correct the clock (NTP) of b:9090. If it is off by more than 30 s, the other instances ignore the instance after its next
                restart.
              page: http://a:9090/#instances
              manual: docs/troubleshooting.md#instances-and-configuration
              runbook_url: https://git.example.com/tidegate/docs/troubleshooting.md#instances-and-configuration

  # A broker fails a client a minute, which are all that it gets; its health checks succeed. Another one fails one of ten.
  - interval: 15s
    input_series:
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x60'}
      - {series: 'tidegate_endpoint_state{instance="a:9090",pool="emqx",endpoint="b1",state="up"}', values: '1x60'}
      - {series: 'tidegate_endpoint_picks_total{instance="a:9090",pool="emqx",endpoint="b1"}', values: '7+0.25x60'}
      - {series: 'tidegate_endpoint_connect_failures_total{instance="a:9090",pool="emqx",endpoint="b1",reason="closed_before_connack"}', values: '7+0.25x60'}
      - {series: 'tidegate_endpoint_picks_total{instance="a:9090",pool="emqx",endpoint="b2"}', values: '0+100x60'}
      - {series: 'tidegate_endpoint_connect_failures_total{instance="a:9090",pool="emqx",endpoint="b2",reason="closed_before_connack"}', values: '0+10x60'}
      - {series: 'tidegate_endpoint_connect_failures_total{instance="a:9090",pool="emqx",endpoint="b2",reason="local"}', values: '0+90x60'}
    promql_expr_test:
      - expr: 'sum by (alertname, endpoint) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples: [{labels: '{alertname="TidegateEndpointFails",endpoint="b1"}', value: 1}]

  # A small fleet that never gets in (a client a minute), a large one with a few failures, one client at night, a listener where all is
  # well, and one whose brokers are full. The counters begin in the middle of their lives.
  - interval: 15s
    input_series:
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x80'}
      - {series: 'tidegate_connections_closed_total{instance="a:9090",listener="small",reason="connect_failed"}', values: '7+0.25x80'}
      - {series: 'tidegate_join_duration_seconds_count{instance="a:9090",listener="small"}', values: '7x80'}
      - {series: 'tidegate_connections_closed_total{instance="a:9090",listener="large",reason="connect_failed"}', values: '100+30x80'}
      - {series: 'tidegate_join_duration_seconds_count{instance="a:9090",listener="large"}', values: '100+1500x80'}
      - {series: 'tidegate_connections_closed_total{instance="a:9090",listener="night",reason="connect_failed"}', values: '0x40 1x40'}
      - {series: 'tidegate_join_duration_seconds_count{instance="a:9090",listener="night"}', values: '5x80'}
      - {series: 'tidegate_connections_closed_total{instance="a:9090",listener="well",reason="connect_failed"}', values: '0x80'}
      - {series: 'tidegate_join_duration_seconds_count{instance="a:9090",listener="well"}', values: '0+15x80'}
      - {series: 'tidegate_connections_closed_total{instance="a:9090",listener="full",reason="no_endpoint"}', values: '7+1x80'}
      - {series: 'tidegate_join_duration_seconds_count{instance="a:9090",listener="full"}', values: '7x80'}
    promql_expr_test:
      - expr: 'sum by (alertname, listener) (ALERTS{alertstate="firing"})'
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="TidegateConnectsFail",listener="small"}', value: 1}
          - {labels: '{alertname="TidegateConnectsFail",listener="full"}', value: 1}

  # Limits: a has no connection left, b has a few, c too few open files, and d little memory.
  - interval: 15s
    input_series:
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x60'}
      - {series: 'tidegate_connections_open{instance="a:9090",listener="mqtt"}', values: '1000x60'}
      - {series: 'tidegate_connections_limit{instance="a:9090"}', values: '1000x60'}
      - {series: 'tidegate_connections_open{instance="b:9090",listener="mqtt"}', values: '900x60'}
      - {series: 'tidegate_connections_limit{instance="b:9090"}', values: '1000x60'}
      - {series: 'process_open_fds{job="tidegate",instance="c:9090"}', values: '900x60'}
      - {series: 'process_max_fds{job="tidegate",instance="c:9090"}', values: '1000x60'}
      - {series: 'tidegate_memory_used_bytes{instance="d:9090"}', values: '950x60'}
      - {series: 'tidegate_memory_limit_bytes{instance="d:9090"}', values: '1000x60'}
      - {series: 'tidegate_connections_closed_total{instance="d:9090",listener="mqtt",reason="slow_consumer"}', values: '0+1x60'}
      - {series: 'tidegate_connections_closed_total{instance="a:9090",listener="mqtt",reason="slow_consumer"}', values: '0x20 1x40'}
    promql_expr_test:
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="TidegateInstanceFull",instance="a:9090"}', value: 1}
          - {labels: '{alertname="TidegateConnectionLimit",instance="b:9090"}', value: 1}
          - {labels: '{alertname="TidegateConnectionLimit",instance="c:9090"}', value: 1}
          - {labels: '{alertname="TidegateDescriptors",instance="c:9090"}', value: 1}
          - {labels: '{alertname="TidegateMemoryLimit",instance="d:9090"}', value: 1}
          - {labels: '{alertname="TidegateSlowConsumers",instance="d:9090"}', value: 1}

  # An old revocation list, a key that does not belong to its certificate, a wrong line in an address list, and a full disk.
  - interval: 15s
    input_series:
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x60'}
      - {series: 'tidegate_crl_expiry_timestamp_seconds{instance="a:9090",listener="mqtts"}', values: '60x60'}
      - {series: 'tidegate_certificate_files_refused{instance="a:9090",listener="mqtts"}', values: '1x60'}
      - {series: 'tidegate_orders_unstored{instance="a:9090"}', values: '1x60'}
      - {series: 'tidegate_address_lists_refused{instance="a:9090",listener="mqtts"}', values: '1x60'}
      - {series: 'tidegate_certificate_files_refused{instance="b:9090",listener="mqtts"}', values: '1x60'}
    promql_expr_test:
      - expr: 'sum by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="TidegateRevocationListOutdated"}', value: 1}
          - {labels: '{alertname="TidegateAddressListRefused"}', value: 1}
          - {labels: '{alertname="TidegateCertificateFilesRefused"}', value: 1}
          - {labels: '{alertname="TidegateOrdersUnstored"}', value: 1}

  # The labels that routes and silences match. On a, a reload is refused and gossip restarts after five minutes, files are short, and a
  # sender has another key. b has had a refusal and a restart long ago, reloads well, and rejects a datagram a minute.
  - interval: 15s
    input_series:
      - {series: 'tidegate:manual{url="https://git.example.com/tidegate"}', values: '1x300'}
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x100'}
      - {series: 'tidegate_reloads_total{job="tidegate",instance="a:9090",result="refused"}', values: '0x19 1x80'}
      - {series: 'tidegate_reloads_total{job="tidegate",instance="b:9090",result="refused"}', values: '3x100'}
      - {series: 'tidegate_reloads_total{job="tidegate",instance="b:9090",result="taken"}', values: '0x19 1x80'}
      - {series: 'tidegate_cluster_restarts_total{job="tidegate",instance="a:9090"}', values: '0x19 1x80'}
      - {series: 'tidegate_cluster_restarts_total{job="tidegate",instance="b:9090"}', values: '2x100'}
      - {series: 'process_open_fds{job="tidegate",instance="a:9090"}', values: '850x40 100x60'}
      - {series: 'process_max_fds{job="tidegate",instance="a:9090"}', values: '1000x100'}
      - {series: 'process_open_fds{job="tidegate",instance="b:9090"}', values: '790x100'}
      - {series: 'process_max_fds{job="tidegate",instance="b:9090"}', values: '1000x100'}
      - {series: 'process_open_fds{job="other",instance="c:9100"}', values: '990x100'}
      - {series: 'process_max_fds{job="other",instance="c:9100"}', values: '1000x100'}
      - {series: 'tidegate_cluster_datagrams_rejected_total{job="tidegate",instance="a:9090",reason="key"}', values: '0+60x40 2400x60'}
      - {series: 'tidegate_cluster_datagrams_rejected_total{job="tidegate",instance="b:9090",reason="replay"}', values: '0+0.25x100'}
    alert_rule_test:
      - eval_time: 8m
        alertname: TidegateGossipRejected
        exp_alerts:
          - exp_labels: {severity: warning, instance: "a:9090", reason: key}
            exp_annotations:
              summary: "a:9090 rejects gossip: key"
              description: "The sender has other keys: compare cluster.keys_file on all instances."
              page: http://a:9090/#instances
              manual: docs/troubleshooting.md#instances-and-configuration
              runbook_url: https://git.example.com/tidegate/docs/troubleshooting.md#instances-and-configuration
    promql_expr_test:
      - expr: 'ALERTS{alertname=~"Tidegate(Descriptors|ReloadRefused|GossipRestarted)",alertstate="firing"}'
        eval_time: 8m
        exp_samples:
          - labels: 'ALERTS{alertname="TidegateDescriptors",alertstate="firing",severity="warning",job="tidegate",instance="a:9090"}'
            value: 1
          - labels: 'ALERTS{alertname="TidegateReloadRefused",alertstate="firing",severity="warning",job="tidegate",instance="a:9090",result="refused"}'
            value: 1
          - labels: 'ALERTS{alertname="TidegateGossipRestarted",alertstate="firing",severity="warning",job="tidegate",instance="a:9090"}'
            value: 1
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 22m}

  # No instance finds the first seed. One cannot reach its own public address, which the other finds.
  - interval: 15s
    input_series:
      - {series: 'up{job="tidegate",instance="a:9090"}', values: '1x40'}
      - {series: 'up{job="tidegate",instance="b:9090"}', values: '1x40'}
      - {series: 'tidegate_cluster_seed_missing{instance="a:9090",address="10.0.0.3:7946"}', values: '1x40'}
      - {series: 'tidegate_cluster_seed_missing{instance="b:9090",address="10.0.0.3:7946"}', values: '1x40'}
      - {series: 'tidegate_cluster_seed_missing{instance="a:9090",address="192.0.2.1:7946"}', values: '1x40'}
      - {series: 'tidegate_cluster_seed_missing{instance="b:9090",address="192.0.2.1:7946"}', values: '0x40'}
    promql_expr_test:
      - expr: 'sum by (alertname, address) (ALERTS{alertstate="firing"})'
        eval_time: 8m
        exp_samples: [{labels: '{alertname="TidegateMemberMissing",address="10.0.0.3:7946"}', value: 1}]
