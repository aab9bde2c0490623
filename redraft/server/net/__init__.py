"""Sockets and TLS for clients and peers."""
