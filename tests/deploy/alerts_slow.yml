# Like alerts.yml, for scenarios that span more than a day.
rule_files: [../../dengine/monitoring/alerts.yml]
evaluation_interval: 4m

tests:
  - name: an outage does not resolve itself after a day
    interval: 4m
    input_series:
      - {series: 'up{job="a", instance="1"}', values: '1 0x400'}
      - {series: 'dengine_build_info{job="a", instance="1"}', values: '1 stale'}
    promql_expr_test:
      - expr: 'count by (job) (ALERTS{alertstate="firing", severity="critical"})'
        eval_time: 25h
        exp_samples: [{labels: '{job="a"}', value: 1}]
