"""Small utilities that every layer may use. Each module can be read alone, so start with the one that you need.

| Topic | Modules |
|---|---|
| Time | `clock`, the injected clock that replaces the system's below the server layer |
| Results that are the same on every machine | `portable_math` |
| Parsing as Redis does | `glob`, `integers` |
| Other parsing | `addresses`, `certificate_dates`, `text_parser` |
| Data types for monitoring | `metric`, `request_latency`, `activity` |
| Logs and reports | `log_throttle`, `plural`, `spelling`, `key_prefix` |
"""
