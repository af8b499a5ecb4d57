# Alerts of tidegate, for Prometheus 2.31 or later.
#
# severity: critical wakes somebody, because clients get no broker, or soon will not. warning can wait until the morning.
# summary names the cause, description says what to do. page is the section of the status page that shows it, on an instance that answers.
# manual is a section of the documentation, and runbook_url a link to it once you have recorded tidegate:manual (docs/monitoring.md#alerts).
#
# The label namespace separates several tiers. An incident has one alert as far as possible: it counts instances instead of repeating itself
# for each, and a cause silences its consequences. `scripts/testbed.sh incidents` plays incidents to these rules.
#
# Users' routes and silences name alerts, so none is renamed, removed or merged into another (tests/it/contract.rs). That is why four of them
# can fire beside a more general one.
groups:
  - name: tidegate
    rules:
      # Clients cannot connect.

      # If targets come from DNS, a failed instance is no longer a target, so it has no `up` series with 0.
      # Only a tier's past shows that it should be there, so one without targets counts for an hour. If no other tier is left, the second part
      # takes over. It begins earlier, so that the outage does not look resolved in between.
      - alert: TidegateTierDown
        expr: |
          group by (namespace) (last_over_time(up{job="tidegate"}[1h])) unless on (namespace) up{job="tidegate"} == 1
          or
          absent(group(last_over_time(up{job="tidegate"}[55m])))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "no instance of tidegate answers{{ with $labels.namespace }} in {{ . }}{{ end }}"
          description: >-
            If clients cannot connect either, log in to an instance and run `systemctl status tidegate`. Otherwise Prometheus does not reach
            or find the instances: see its targets.
          page: "#instances"
          manual: docs/troubleshooting.md#failure-behaviour
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#failure-behaviour{{ end }}'

      # A reboot takes less than two minutes.
      - alert: TidegateInstanceDown
        expr: up{job="tidegate"} == 0 and on (namespace) up{job="tidegate"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: >-
            Its clients move to the other instances, except for those that only try one address. Start the instance again, or remove its
            address from the DNS name of the clients.
          page: &instances >-
            {{ with printf `up{job="tidegate",namespace=%q} == 1` $labels.namespace | query | sortByLabel "instance"
            }}http://{{ (first .).Labels.instance }}/#instances{{ end }}
          manual: docs/name.md#dns-round-robin
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/name.md#dns-round-robin{{ end }}'

      - alert: TidegateNoEndpoint
        # A half_open last resort answers no client. The second part: DNS has never returned a broker, so there is no endpoint state. With a
        # fallback, clients are served.
        expr: |
          count by (namespace, pool) (
            (
              sum by (namespace, instance, pool) (
                tidegate_endpoint_state{state=~"up|degraded|half_open"}
                unless (tidegate_endpoint_state{state="half_open"} and ignoring (state) tidegate_endpoint_last_resort == 1)
              ) == 0
              or
              max by (namespace, instance, pool) (tidegate_discovery_endpoints) == 0
            )
            unless max by (namespace, instance, pool) (tidegate_pool_fallback) == 1
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "no broker of pool {{ $labels.pool }} takes clients, as {{ $value }} instance(s) see it"
          description: >-
            The page shows why each broker is out. If the brokers run, and only some instances report this, check the network of these
            instances.
          page: &brokers >-
            {{ with printf `up{job="tidegate",namespace=%q} == 1` $labels.namespace | query | sortByLabel "instance"
            }}http://{{ (first .).Labels.instance }}/#brokers{{ end }}
          manual: docs/troubleshooting.md#many-clients-fail
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#many-clients-fail{{ end }}'

      - alert: TidegateConnectsFail
        # A share, so that the alert works for ten clients and for a thousand. At least three failures, so that a single client does not
        # trigger it. Successes are counted by joins, because `tcp` listeners count no CONNECTs. Clients end with no_endpoint when all
        # brokers are full, and without any broker, for which TidegateNoEndpoint is there.
        expr: |
          sum by (namespace, listener) (increase(tidegate_connections_closed_total{reason="connect_failed"}[5m]))
            > 0.2 * (
              sum by (namespace, listener) (increase(tidegate_connections_closed_total{reason=~"no_endpoint|connect_failed"}[5m]))
              + sum by (namespace, listener) (increase(tidegate_join_duration_seconds_count[5m]))
            )
          and
          sum by (namespace, listener) (increase(tidegate_connections_closed_total{reason="connect_failed"}[5m])) >= 3
          or
          (
            sum by (namespace, listener) (increase(tidegate_connections_closed_total{reason="no_endpoint"}[5m]))
              > 0.2 * (
                sum by (namespace, listener) (increase(tidegate_connections_closed_total{reason=~"no_endpoint|connect_failed"}[5m]))
                + sum by (namespace, listener) (increase(tidegate_join_duration_seconds_count[5m]))
              )
            and
            sum by (namespace, listener) (increase(tidegate_connections_closed_total{reason="no_endpoint"}[5m])) >= 3
            unless on (namespace)
            max_over_time(ALERTS{alertname="TidegateNoEndpoint"}[10m])
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "clients of listener {{ $labels.listener }} are refused, because no broker accepts them"
          description: >-
            The health checks succeed all the same. WHY on the page has the last error of each broker. "closed before CONNACK" on all of
            them: proxy_protocol or TLS is set in the pool or at the brokers, but not in both. "full" on all of them: raise max_connections,
            or add a broker.
          page: *brokers
          manual: docs/troubleshooting.md#failed-attempts
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#failed-attempts{{ end }}'

      - alert: TidegateInstanceFull
        expr: |
          sum by (namespace, instance) (tidegate_connections_open) >= 0.99 * max by (namespace, instance) (tidegate_connections_limit)
          or
          sum by (namespace, instance) (increase(tidegate_connections_closed_total{reason=~"memory_limit|connection_limit"}[5m])) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is full: new clients wait or are refused"
          description: >-
            The page names the limit that is reached: connections, or memory. Raise it, or add an instance.
          page: "http://{{ $labels.instance }}/#problems"
          manual: docs/operations.md#sizing
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/operations.md#sizing{{ end }}'

      - alert: TidegateClientsLost
        # For all causes that have no alert of their own, for example one between the clients and the tier. A storm is over sooner.
        #
        # The clients of an old process of 0.9.0 have a metric of their own. They join the peak a minute later, because a connection that is
        # moving can be counted by both processes.
        expr: |
          sum by (namespace) (tidegate_connections_joined or tidegate_old_process_connections)
            < 0.7 * max_over_time(sum by (namespace) (
              tidegate_connections_joined or tidegate_old_process_connections and tidegate_old_process_connections offset 1m > 0
            )[1h:1m])
            < max_over_time(sum by (namespace) (
              tidegate_connections_joined or tidegate_old_process_connections and tidegate_old_process_connections offset 1m > 0
            )[1h:1m]) - 10
          unless on (namespace)
          ALERTS{alertname=~"TidegateNoEndpoint|TidegateConnectsFail|TidegateInstanceFull|TidegateCertificateExpires",alertstate="firing",severity="critical"}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "a third of the clients is gone: {{ $value }} are left"
          description: >-
            {{ with printf `topk(1, sum by (reason)
            (increase(tidegate_connections_closed_total{namespace=%q,reason=~"connect_refused|tls_failed|overloaded|banned"}[5m])) > 10)`
            $labels.namespace | query }}Many are refused: {{ (first .).Labels.reason }}.{{ else }}They are not refused, so they do not reach
            the tier: check DNS, firewalls and the network in front of it.{{ end }}
          page: &timeline >-
            {{ with printf `up{job="tidegate",namespace=%q} == 1` $labels.namespace | query | sortByLabel "instance"
            }}http://{{ (first .).Labels.instance }}/#timeline{{ end }}
          manual: docs/troubleshooting.md#many-clients-fail
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#many-clients-fail{{ end }}'

      - alert: TidegateCertificateExpires
        # Tools renew a certificate when a third of its lifetime is left. At a sixth, half of that time has passed without a renewal.
        expr: |
          min by (namespace, listener) (
            tidegate_certificate_expiry_timestamp_seconds - time() < clamp_max(
              (tidegate_certificate_expiry_timestamp_seconds - tidegate_certificate_not_before_timestamp_seconds) / 6, 14 * 86400)
          )
        # Eight hours are a night.
        labels: {severity: "{{ if lt $value 28800.0 }}critical{{ else }}warning{{ end }}"}
        annotations:
          summary: >-
            the certificate of listener {{ $labels.listener }} {{ if lt $value 0.0 }}has expired: clients refuse it{{ else }}expires in
            {{ $value | humanizeDuration }}{{ end }}
          description: >-
            Replace the files on all instances; tidegate reads them without a reload. For a certificate of [acme], `tidegate top` shows why it
            is not renewed. The alert stays until no instance uses the old certificate.
          page: &listeners >-
            {{ with printf `up{job="tidegate",namespace=%q} == 1` $labels.namespace | query | sortByLabel "instance"
            }}http://{{ (first .).Labels.instance }}/#listeners{{ end }}
          manual: docs/certificates.md#renewal
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/certificates.md#renewal{{ end }}'

      # Clients are served; some of them may have trouble.

      - alert: TidegateClientsRefused
        # One client with a wrong password can be most of the connects, so this wakes nobody. If all are refused, TidegateClientsLost does.
        expr: |
          sum by (namespace, listener, reason)
              (increase(tidegate_connections_closed_total{reason=~"connect_refused|tls_failed|overloaded|upgrade_refused|proxy_header"}[10m]))
            > on (namespace, listener) group_left () sum by (namespace, listener) (increase(tidegate_join_duration_seconds_count[10m]))
          unless on (namespace) ALERTS{alertname=~"TidegateClientsLost|TidegateCertificateExpires",alertstate="firing",severity="critical"}
          and
          sum by (namespace, listener, reason)
              (increase(tidegate_connections_closed_total{reason=~"connect_refused|tls_failed|overloaded|upgrade_refused|proxy_header"}[10m]))
            > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "most connects to listener {{ $labels.listener }} are refused: {{ $labels.reason }}"
          description: >-
            If the page shows one client or address behind them, correct or ban it. If it shows many:
            {{ if eq $labels.reason "connect_refused" }}the brokers refuse the logins; check their user database.
            {{- else if eq $labels.reason "tls_failed" }}check the certificate of the listener.
            {{- else if eq $labels.reason "overloaded" }}more clients connect than the pool's admission allows.
            {{- else }}check the balancer in front.{{ end }}
          page: &busiest >-
            {{ with printf `up{job="tidegate",namespace=%q} == 1` $labels.namespace | query | sortByLabel "instance"
            }}http://{{ (first .).Labels.instance }}/#busiest{{ end }}
          manual: docs/troubleshooting.md#close-reasons
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#close-reasons{{ end }}'

      - alert: TidegateClientIdTaken
        # A conflict counts once a minute as long as it lasts.
        expr: sum by (namespace, pool) (increase(tidegate_pool_contested_client_ids_total[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "two clients of pool {{ $labels.pool }} use the same client id and disconnect each other"
          description: "The page and `tidegate events` name the id and both addresses. Give each client its own id."
          page: *busiest
          manual: docs/troubleshooting.md#one-client-fails
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#one-client-fails{{ end }}'

      - alert: TidegateSlowConsumers
        expr: |
          sum by (namespace, instance) (increase(tidegate_connections_closed_total{reason="slow_consumer"}[10m])) > 10
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} closes connections whose peers do not read"
          description: >-
            Clients do not read, or a broker hangs: see the page. If memory is near its limit, add some. Also raise limits.buffers_max if it is set.
            If the log names limits.memory, give the instance more memory, or send large messages to fewer clients at once.
          page: "http://{{ $labels.instance }}/#brokers"
          manual: docs/troubleshooting.md#close-reasons
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#close-reasons{{ end }}'

      # Brokers.

      - alert: TidegatePoolFallback
        expr: max by (namespace, pool, fallback) (tidegate_pool_fallback) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "no broker of pool {{ $labels.pool }} takes clients: they go to pool {{ $labels.fallback }}"
          description: "The page shows why each broker is out. Clients come back by themselves."
          page: *brokers
          manual: docs/clusters.md#standby-cluster
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/clusters.md#standby-cluster{{ end }}'

      - alert: TidegateBrokersSplit
        # Only with health.routing. The probe has waited three rounds already.
        expr: count by (namespace, pool) (tidegate_pool_split == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "brokers of pool {{ $labels.pool }} do not exchange messages, as {{ $value }} instance(s) see it"
          description: >-
            Clients on one side miss the messages of the other. The page names the brokers. Repair their cluster.
          page: *brokers
          manual: docs/emqx.md#a-split-cluster
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/emqx.md#a-split-cluster{{ end }}'

      - alert: TidegateRoutingProbeRefused
        expr: count by (namespace, pool) (tidegate_pool_routing_probe_refused > 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "brokers of pool {{ $labels.pool }} do not allow the routing probe"
          description: >-
            A split would go unnoticed, and a new broker that refuses the probe gets no clients. The page names the cause.
          page: *brokers
          manual: docs/emqx.md#a-split-cluster
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/emqx.md#a-split-cluster{{ end }}'

      - alert: TidegateEndpointOut
        # half_open is the trial between two ejections, or a broker that answers no client. Without any other broker, TidegateNoEndpoint
        # fires instead. A drained broker may be stopped at any time, and is left to TidegateDrainForgotten.
        expr: |
          count by (namespace, pool, endpoint) (
            max by (namespace, instance, pool, endpoint) (tidegate_endpoint_state{state=~"down|ejected|half_open"}) == 1
            and on (namespace, instance, pool) tidegate_endpoint_state{state="up"} == 1
          )
          unless on (namespace, pool, endpoint) tidegate_endpoint_drained == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "broker {{ $labels.endpoint }} of pool {{ $labels.pool }} is out of use, as {{ $value }} instance(s) see it"
          description: >-
            The other brokers get new clients. WHY on the page has the cause: health checks fail (down), or clients could not connect
            (ejected) or get no answer (half_open) although the health checks succeed. If only some instances see it, check their network.
          page: *brokers
          manual: docs/troubleshooting.md#endpoint-states
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#endpoint-states{{ end }}'

      - alert: TidegateEndpointFails
        # A share, not a rate: in a small fleet, few clients fail per minute even if all fail. Brokers that are out of use are left to
        # TidegateEndpointOut, and a pool where all fail to TidegateConnectsFail.
        expr: |
          count by (namespace, pool, endpoint) (
            sum by (namespace, instance, pool, endpoint) (increase(tidegate_endpoint_connect_failures_total{reason!="local"}[5m]))
              > 0.5 * sum by (namespace, instance, pool, endpoint) (increase(tidegate_endpoint_picks_total[5m]))
            and
            sum by (namespace, instance, pool, endpoint) (increase(tidegate_endpoint_connect_failures_total{reason!="local"}[5m])) >= 3
          )
          unless
          max by (namespace, pool, endpoint) (max_over_time(tidegate_endpoint_state{state=~"down|ejected|half_open"}[5m])) == 1
          unless on (namespace)
          sum by (namespace) (increase(tidegate_connections_closed_total{reason=~"no_endpoint|connect_failed"}[5m])) >= 3
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "most clients of {{ $value }} instance(s) cannot connect to broker {{ $labels.endpoint }} of pool {{ $labels.pool }}"
          description: >-
            They get another broker, or wait for an answer. The health checks succeed all the same; WHY on the page has the last error. Common causes:
            the broker is full, or proxy_protocol does not match its listener.
          page: *brokers
          manual: docs/troubleshooting.md#failed-attempts
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#failed-attempts{{ end }}'

      # Includes evacuations: an EMQX node stays evacuated after a restart.
      - alert: TidegateDrainForgotten
        expr: |
          max by (namespace, pool, endpoint) (tidegate_endpoint_state{state="draining"} or tidegate_endpoint_drained) == 1
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "broker {{ $labels.endpoint }} of pool {{ $labels.pool }} has been draining for a day"
          description: >-
            It gets no new clients. If the page lists a drain for it, run `tidegate undrain {{ $labels.endpoint }}`. If not, the broker is
            evacuating: end that there (EMQX: `emqx ctl rebalance stop`).
          page: &orders >-
            {{ with printf `up{job="tidegate",namespace=%q} == 1` $labels.namespace | query | sortByLabel "instance"
            }}http://{{ (first .).Labels.instance }}/#orders{{ end }}
          manual: docs/operations.md#take-a-broker-out-of-service
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/operations.md#take-a-broker-out-of-service{{ end }}'

      - alert: TidegateSpread
        # Each instance knows the counts of the whole tier, so the maximum is enough. Small pools always differ by more than a tenth, hence
        # the absolute minimum.
        expr: |
          max by (namespace, pool) (tidegate_pool_spread_connections) > 50
          and
          max by (namespace, pool) (tidegate_pool_spread_connections)
            > 0.2 * avg by (namespace, pool) (tidegate_endpoint_connections{scope="cluster"})
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "the brokers of pool {{ $labels.pool }} have unequal numbers of clients: {{ $value }} more on one than on another"
          description: >-
            A broker that was added or restarted only fills up as clients reconnect. `tidegate level --dry-run` shows how many would move,
            `tidegate level` moves them, unless the pool's affinity or policy prevents that.
          page: *brokers
          manual: docs/operations.md#rebalance-the-brokers
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/operations.md#rebalance-the-brokers{{ end }}'

      - alert: TidegateDiscoveryStale
        expr: max by (namespace, pool) (tidegate_discovery_stale_seconds) > 300
        labels: {severity: warning}
        annotations:
          summary: "DNS does not answer for the brokers of pool {{ $labels.pool }}"
          description: >-
            The last good answer stays in use, but an instance that restarts has no brokers. The page has the error. Check the name servers,
            and the name in `discover`.
          page: *brokers
          manual: docs/troubleshooting.md#brokers
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#brokers{{ end }}'

      - alert: TidegateSourcePorts
        # Each local address can have as many connections to one broker as there are local ports, 28 thousand by default.
        # Before Linux 6.8, only half of them are fast.
        expr: |
          min by (namespace, instance, pool, endpoint) (tidegate_endpoint_source_ports_fast_free)
            < on (namespace, instance) group_left () 0.2 * max by (namespace, instance) (tidegate_local_ports_fast)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs out of local ports for broker {{ $labels.endpoint }}"
          description: >-
            Widen net.ipv4.ip_local_port_range, or give the host more addresses and add them to source_addresses.
            Before Linux 6.8, only half of the ports count, because connects beyond that are slow.
          page: "http://{{ $labels.instance }}/#brokers"
          manual: docs/install.md#host-settings
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/install.md#host-settings{{ end }}'

      # Instances.

      - alert: TidegateMemberLost
        # For instances that are no longer a target. TidegateInstanceDown has the others.
        expr: |
          max by (namespace) (tidegate_cluster_members{state="lost"}) > 0
          unless on (namespace)
          count by (namespace) (up{job="tidegate"})
            > min by (namespace) (sum by (namespace, instance) (tidegate_cluster_members{state=~"alive|indirect|leaving"})) + 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} instance(s) ended without a goodbye"
          description: >-
            The page shows which. The clients have moved to the other instances. Start the instance again; if it is gone for good, check that
            the DNS name of the clients does not have its address, and run `tidegate reload --all`.
          page: *instances
          manual: docs/troubleshooting.md#instances-and-configuration
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#instances-and-configuration{{ end }}'

      - alert: TidegateMemberMissing
        # No instance finds a member there. TidegateInstanceDown has the instances that are a target, and do not run.
        expr: |
          min by (namespace, address) (tidegate_cluster_seed_missing) > 0
          unless on (namespace) up{job="tidegate"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "no instance answers at {{ $labels.address }}, which is a seed"
          description: >-
            Start the instance. If it is gone for good, remove it from cluster.seeds and from the DNS name of the clients.
          page: *instances
          manual: docs/troubleshooting.md#instances-and-configuration
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#instances-and-configuration{{ end }}'

      - alert: TidegateMembersDisagree
        # Each instance counts the others: n - 1 in a complete tier of n instances. Old processes are not counted.
        expr: |
          min by (namespace) (sum by (namespace, instance) (tidegate_cluster_members{state=~"alive|indirect|leaving"})) + 1
            < count by (namespace) (up{job="tidegate"} == 1)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "the instances run, but do not all hear each other"
          description: >-
            Each serves its clients, but balances without the counts of the others.
            {{- with printf `topk(1, sum by (reason) (rate(tidegate_cluster_datagrams_rejected_total{namespace=%q}[5m])) > 0.1)`
            $labels.namespace | query }}{{ with (first .).Labels.reason }} They reject messages
            {{- if eq . "stale" }} because their clocks are more than 30 s apart.
            {{- else if match "key|auth" . }} because their keys differ.
            {{- else if eq . "cluster" }} because cluster.id differs.
            {{- else }}: {{ . }}.{{ end }}{{ end }}{{ else }} Allow UDP port 7946 between them, in both directions.{{ end }}
          page: *instances
          manual: docs/troubleshooting.md#instances-and-configuration
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#instances-and-configuration{{ end }}'

      # Beside TidegateMembersDisagree if the sender is a target, too.
      - alert: TidegateGossipRejected
        expr: sum by (namespace, instance, reason) (rate(tidegate_cluster_datagrams_rejected_total[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects gossip: {{ $labels.reason }}"
          description: >-
            {{ if match "^(key|auth)$" $labels.reason }}The sender has other keys: compare cluster.keys_file on all instances.
            {{- else if eq $labels.reason "stale" }}The sender's clock is more than 30 s off: correct it (NTP).
            {{- else if eq $labels.reason "cluster" }}The sender has another cluster.id: correct that, or its seeds.
            {{- else if eq $labels.reason "name" }}Two instances have the same name: set instance.name on one of them.
            {{- else }}Run `tidegate check --host`, and allow only the instances to reach UDP port 7946.{{ end }}
          page: "http://{{ $labels.instance }}/#instances"
          manual: docs/troubleshooting.md#instances-and-configuration
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#instances-and-configuration{{ end }}'

      - alert: TidegateMemberIndirect
        expr: max by (namespace, instance) (tidegate_cluster_members{state="indirect"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gets no messages from an instance that others can reach"
          description: >-
            Its counts of that instance are old, so the brokers are less balanced. The page shows which instance it is. Allow UDP port 7946
            between the two, and check cluster.advertise on the instance.
          page: "http://{{ $labels.instance }}/#instances"
          manual: docs/troubleshooting.md#instances-and-configuration
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#instances-and-configuration{{ end }}'

      - alert: TidegateMemberUnlisted
        expr: max by (namespace) (tidegate_name_candidates{state=~"unreachable|other_zone|no_name_server"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the tier's name leaves out an instance that runs"
          description: >-
            The others carry its clients. `tidegate name` shows which instance it is, and why: open the ports of its listeners, correct
            name_server.addresses or name_server.zone, or give it [name_server].
          page: *instances
          manual: docs/name.md#built-in-dns-failover
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/name.md#built-in-dns-failover{{ end }}'

      - alert: TidegateClockSkew
        expr: max by (namespace) (abs(tidegate_cluster_clock_skew_seconds)) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the clocks of the instances are {{ $value | humanizeDuration }} apart"
          description: >-
            Correct the clock (NTP) of{{ range printf `abs(tidegate_cluster_clock_skew_seconds{namespace=%q}) > 10` $labels.namespace | query |
            sortByLabel "instance" }} {{ .Labels.instance }}{{ end }}. If it is off by more than 30 s, the other instances ignore the instance
            after its next restart.
          page: *instances
          manual: docs/troubleshooting.md#instances-and-configuration
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#instances-and-configuration{{ end }}'

      - alert: TidegateNameTaken
        expr: count by (namespace) (tidegate_cluster_name_taken > 0)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "two instances have the same name"
          description: >-
            The tier counts only the one that started later. Set instance.name on one of them. `tidegate events` has both addresses.
          page: *instances
          manual: docs/troubleshooting.md#instances-and-configuration
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#instances-and-configuration{{ end }}'

      - alert: TidegateConfigurationDiffers
        # An old process of 0.9.0 takes no new clients, so its settings do not matter.
        expr: max by (namespace) (tidegate_cluster_differing_pools{member!~".+[.]old-...."}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the instances have different settings for a pool"
          description: >-
            So they balance by different rules. CONFIG on the page shows who differs. Reload the instances that have the old file.
          page: *instances
          manual: docs/troubleshooting.md#instances-and-configuration
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#instances-and-configuration{{ end }}'

      # TidegateFileNotInForce follows if the file stays as it is. `tidegate reload --check` does not count.
      - alert: TidegateReloadRefused
        expr: increase(tidegate_reloads_total{result="refused"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has refused to reload its configuration"
          description: >-
            The former configuration stays in force. The log and `tidegate reload --check` name the errors. The alert ends 15 minutes after
            the last refusal.
          page: "http://{{ $labels.instance }}/#problems"
          manual: docs/operations.md#change-the-configuration
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/operations.md#change-the-configuration{{ end }}'

      - alert: TidegateFileNotInForce
        expr: count by (namespace) (tidegate_config_file_differs > 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the configuration file is not in force on {{ $value }} instance(s)"
          description: >-
            The next restart would apply it, or fail. `tidegate check` names errors, `tidegate reload --check` shows the difference, and
            `tidegate reload` applies the file.
          page: *instances
          manual: docs/operations.md#change-the-configuration
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/operations.md#change-the-configuration{{ end }}'

      - alert: TidegateOrdersUnstored
        expr: count by (namespace) (tidegate_orders_unstored > 0)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} instance(s) cannot store runtime overrides"
          description: >-
            Drains and bans hold, but are lost when all instances restart at once. The log has the error: free the disk, or correct the rights
            of instance.state_dir.
          page: *orders
          manual: docs/operations.md#runtime-overrides
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/operations.md#runtime-overrides{{ end }}'

      - alert: TidegateConnectionLimit
        # The limit is lower than what open files allow, unless limits.max_connections is set.
        expr: |
          sum by (namespace, instance) (tidegate_connections_open) / max by (namespace, instance) (tidegate_connections_limit) > 0.8 < 0.99
          or
          max by (namespace, instance) (process_open_fds{job="tidegate"} / process_max_fds{job="tidegate"}) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of the connections or open files that it may have"
          description: "At the limit, new clients wait. Raise limits.max_connections and LimitNOFILE=, or add an instance."
          page: "http://{{ $labels.instance }}/#instances"
          manual: docs/operations.md#sizing
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/operations.md#sizing{{ end }}'

      # TidegateConnectionLimit follows.
      - alert: TidegateDescriptors
        expr: process_open_fds{job="tidegate"} / process_max_fds{job="tidegate"} > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of the open files that it may have"
          description: "At the limit, new clients wait. Raise LimitNOFILE=, or add an instance."
          page: "http://{{ $labels.instance }}/#instances"
          manual: docs/install.md#host-settings
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/install.md#host-settings{{ end }}'

      - alert: TidegateMemoryLimit
        expr: |
          max by (namespace, instance) (tidegate_memory_used_bytes) / max by (namespace, instance) (tidegate_memory_limit_bytes) > 0.9 < 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory"
          description: "At limits.memory, new clients are refused. Give the instance more memory, or add an instance."
          page: "http://{{ $labels.instance }}/#instances"
          manual: docs/storms-and-bans.md#memory
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/storms-and-bans.md#memory{{ end }}'

      - alert: TidegateInternalError
        expr: |
          sum by (namespace, instance) (increase(tidegate_connections_closed_total{reason="internal"}[15m])) > 0
          or
          sum by (namespace, instance) (increase(tidegate_cluster_restarts_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has met a fault of its own"
          description: >-
            It goes on. Please send the file that `tidegate report` writes to the makers of tidegate; it has the lines of the log.
          page: "http://{{ $labels.instance }}/#timeline"
          manual: docs/troubleshooting.md#close-reasons
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#close-reasons{{ end }}'

      # Beside TidegateInternalError.
      - alert: TidegateGossipRestarted
        expr: increase(tidegate_cluster_restarts_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} had to restart its gossip"
          description: "Clients and balancing are not affected. This is a fault in tidegate: please report it with `tidegate report`."
          page: "http://{{ $labels.instance }}/#timeline"
          manual: docs/troubleshooting.md#instances-and-configuration
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/troubleshooting.md#instances-and-configuration{{ end }}'

      # Certificates and address lists.

      - alert: TidegateAcmeFailing
        # A later attempt often succeeds, so the tier gets 15 minutes. With `for`, each change of the error would begin that time again.
        expr: |
          max by (namespace, error) (tidegate_acme_failed_attempts > 0)
          and on (namespace) max by (namespace) (tidegate_acme_failed_attempts offset 15m) > 0
        labels: {severity: warning}
        annotations:
          summary: "the tier gets no certificate from its CA: {{ $labels.error }}, after {{ $value }} failed attempt(s)"
          description: >-
            {{ with printf `max(tidegate_acme_next_attempt_timestamp_seconds{namespace=%q}) > 0` $labels.namespace | query
            }}The next attempt is at {{ first . | value | humanizeTimestamp }}. {{ end }}`tidegate top` shows the whole error. Fix its
            cause, and run `tidegate renew`. A certificate that the tier has stays in use until it expires.
          page: *listeners
          manual: docs/acme.md#when-an-order-fails
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/acme.md#when-an-order-fails{{ end }}'

      - alert: TidegateClientCaExpires
        expr: |
          min by (namespace, listener) (
              tidegate_client_ca_expiry_timestamp_seconds - time() < clamp_max(
                (tidegate_client_ca_expiry_timestamp_seconds - tidegate_client_ca_not_before_timestamp_seconds) / 6, 14 * 86400)
            or
              (tidegate_client_ca_expiry_timestamp_seconds unless tidegate_client_ca_not_before_timestamp_seconds) - time() < 2 * 86400
          )
        labels: {severity: warning}
        annotations:
          summary: >-
            a CA of the clients of listener {{ $labels.listener }} {{ if lt $value 0.0 }}has expired{{ else }}expires in
            {{ $value | humanizeDuration }}{{ end }}
          description: >-
            After that, clients with certificates from this CA are refused. Add the new CA to the same file. If all clients have certificates
            from the new one, remove the old CA.
          page: *listeners
          manual: docs/certificates.md#client-certificates-mtls
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/certificates.md#client-certificates-mtls{{ end }}'

      - alert: TidegateRevocationListOutdated
        expr: min by (namespace, listener) (tidegate_crl_expiry_timestamp_seconds) - time() < 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a list of revoked certificates of listener {{ $labels.listener }} is out of date"
          description: >-
            Certificates revoked since then are still accepted. With crl_expired = "refuse", all clients of that CA are refused instead.
            Fetch a new list; tidegate reads it without a reload.
          page: *listeners
          manual: docs/access-control.md#revocation
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/access-control.md#revocation{{ end }}'

      - alert: TidegateAddressListRefused
        expr: count by (namespace, listener) (tidegate_address_lists_refused > 0)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "a new address list of listener {{ $labels.listener }} cannot be used on {{ $value }} instance(s)"
          description: >-
            The former list stays in force, but reloads are refused, and the instance could not start again. `tidegate check` names the lines.
          page: *listeners
          manual: docs/access-control.md#allow-and-deny-lists
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/access-control.md#allow-and-deny-lists{{ end }}'

      - alert: TidegateCertificateFilesRefused
        expr: count by (namespace, listener) (tidegate_certificate_files_refused > 0)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "new certificate files of listener {{ $labels.listener }} cannot be used on {{ $value }} instance(s)"
          description: >-
            The former certificates stay in use until they expire. `tidegate reload --check` names the file and the error.
          page: *listeners
          manual: docs/certificates.md#renewal
          runbook_url: '{{ with query "tidegate:manual" }}{{ (first .).Labels.url }}/docs/certificates.md#renewal{{ end }}'
