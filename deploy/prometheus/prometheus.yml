# Finds all instances by DNS, so the size of the tier can change without an edit.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules.yml

scrape_configs:
  - job_name: tidegate
    authorization:
      # The token of admin.token_file. It only reads, provided that the instances also have admin.write_token_file.
      credentials_file: /run/secrets/read.token
    dns_sd_configs:
      - names: [tidegate]
        type: A
        port: 9090
        refresh_interval: 10s
