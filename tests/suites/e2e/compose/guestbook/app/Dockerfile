FROM guestbook/postgres:1
COPY index.cgi /www/cgi-bin/
CMD ["httpd", "-f", "-p", "8080", "-h", "/www"]
