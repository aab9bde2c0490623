"""Bulk transfers: snapshots, SYNC and MIGRATE."""
