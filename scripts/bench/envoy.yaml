# One worker, TCP only, with a log line for each connection. Comments explain each tuned setting. The clients offer only AES-128-GCM and
# X25519.
# Statistics cost time for each connection and each read.
stats_config: {stats_matcher: {reject_all: true}}
static_resources:
  listeners:
    - address: {socket_address: {address: @ADDRESS@, port_value: 1883}}
      tcp_backlog_size: 4096
      # As much as tidegate forwards in one go. Envoy allocates buffers only while they hold data, so one size suits all loads.
      per_connection_buffer_limit_bytes: &buffer 262144
      # Detect dead peers, as tidegate does: SO_KEEPALIVE and TCP_KEEPIDLE, which accepted sockets inherit.
      socket_options: &keepalive
        - {level: 1, name: 9, int_value: 1, state: STATE_PREBIND}
        - {level: 6, name: 4, int_value: 60, state: STATE_PREBIND}
      filter_chains:
        - filters: &proxy
            - name: envoy.filters.network.tcp_proxy
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
                stat_prefix: mqtt
                cluster: brokers
                # An idle timer would be set again for each message.
                idle_timeout: 0s
                access_log: &log
                  - name: envoy.access_loggers.stdout
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog
                      log_format:
                        text_format_source:
                          inline_string: "%START_TIME% %DOWNSTREAM_REMOTE_ADDRESS% %UPSTREAM_HOST% %BYTES_SENT% %BYTES_RECEIVED% %DURATION%\n"
    - address: {socket_address: {address: @ADDRESS@, port_value: 8883}}
      # One in the storm.
      max_connections_to_accept_per_socket_event: @ACCEPTS@
      tcp_backlog_size: 4096
      per_connection_buffer_limit_bytes: *buffer
      socket_options: *keepalive
      filter_chains:
        - filters: *proxy
          transport_socket:
            name: envoy.transport_sockets.tls
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
              # Sessions resume with stateless tickets, so a session cache would be wasted work.
              disable_stateful_session_resumption: true
              common_tls_context:
                tls_certificates: &p256 [{certificate_chain: {filename: @FOLDER@/p256.crt}, private_key: {filename: @FOLDER@/p256.key}}]
    - address: {socket_address: {address: @ADDRESS@, port_value: 8884}}
      tcp_backlog_size: 4096
      per_connection_buffer_limit_bytes: *buffer
      socket_options: *keepalive
      filter_chains:
        - filters: *proxy
          transport_socket:
            name: envoy.transport_sockets.tls
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
              disable_stateful_session_resumption: true
              common_tls_context:
                tls_certificates: [{certificate_chain: {filename: @FOLDER@/rsa.crt}, private_key: {filename: @FOLDER@/rsa.key}}]
    - address: {socket_address: {address: @ADDRESS@, port_value: 8886}}
      tcp_backlog_size: 4096
      per_connection_buffer_limit_bytes: *buffer
      socket_options: *keepalive
      filter_chains:
        - filters: *proxy
          transport_socket:
            name: envoy.transport_sockets.tls
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
              disable_stateful_session_resumption: true
              require_client_certificate: true
              common_tls_context:
                tls_certificates: *p256
                validation_context: {trusted_ca: {filename: @FOLDER@/p256.crt}}
@MORE@
  clusters:
    - name: brokers
      connect_timeout: 2s
      health_checks:
        - {timeout: 2s, interval: 2s, no_traffic_interval: 2s, healthy_threshold: 1, unhealthy_threshold: 3, tcp_health_check: {}}
      lb_policy: LEAST_REQUEST
      per_connection_buffer_limit_bytes: *buffer
      upstream_connection_options: {tcp_keepalive: {keepalive_time: 60}}
      # The defaults allow 1024 connections.
      circuit_breakers: {thresholds: [{max_connections: 1000000, max_pending_requests: 1000000, max_requests: 1000000}]}
      load_assignment: {cluster_name: brokers, endpoints: [{lb_endpoints: @SERVERS@}]}
