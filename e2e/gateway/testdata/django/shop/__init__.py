"""A Django site with an admin page for uploads."""
