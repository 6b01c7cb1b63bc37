"""What ties a record to a partner without showing a number: links, tags, routes and their keys."""
