    - address: {socket_address: {address: @ADDRESS@, port_value: 8084}}
      tcp_backlog_size: 4096
      per_connection_buffer_limit_bytes: *buffer
      socket_options: *keepalive
      filter_chains:
        - filters:
            - name: envoy.filters.network.http_connection_manager
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: wss
                codec_type: HTTP1
                # An idle timer would be set again for each message.
                stream_idle_timeout: 0s
                generate_request_id: false
                access_log: *log
                upgrade_configs: [{upgrade_type: websocket}]
                route_config:
                  virtual_hosts: [{name: all, domains: ["*"], routes: [{match: {path: /mqtt}, route: {cluster: brokers, timeout: 0s}}]}]
                http_filters:
                  - name: envoy.filters.http.router
                    typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router, dynamic_stats: false}
          transport_socket:
            name: envoy.transport_sockets.tls
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
              disable_stateful_session_resumption: true
              common_tls_context: {tls_certificates: *p256}
