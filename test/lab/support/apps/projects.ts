/** Compose projects of real programs. Their images have an entrypoint, a volume and a user like the official ones. */
import type { Files } from "../../../agent/client/project/project-dir.ts";

export type App = {
  files: Files;
  /** The service in which the scripts run. */
  service: string;
  /** Stores the row "$1". */
  write: string;
  /** Prints the rows. */
  read: string;
  /** The file that an update changes by replacing "1111" with "2222", and a script that prints the number in use. */
  setting: [file: string, script: string];
};

const FROM = "FROM localhost/web:1\n";
const dropTo = (user: string, command: string) =>
  `exec start-stop-daemon -S -p /none -c ${user} -x "$(command -v ${command})" --`;
const MARIADB = {
  "mariadb/Dockerfile": `${FROM}COPY entrypoint /\nVOLUME /var/lib/mysql\nCMD ["sh", "/entrypoint"]\n`,
  "mariadb/entrypoint": `set -e
mkdir -p /run/mysqld; chown -R mysql: /run/mysqld /var/lib/mysql
options="--user=mysql --datadir=/var/lib/mysql --innodb-log-file-size=8M --innodb-buffer-pool-size=16M"
if [ ! -d /var/lib/mysql/mysql ]; then
  mariadb-install-db --no-defaults $options --skip-test-db --force
  { echo "FLUSH PRIVILEGES;"; cat /docker-entrypoint-initdb.d/*.sql; } | mariadbd --no-defaults $options --bootstrap
fi
exec mariadbd --defaults-file=/etc/mysql/conf.d/app.cnf $options
`,
  "initdb/1.sql": `CREATE DATABASE app;
CREATE TABLE app.notes (text varchar(20));
GRANT ALL ON app.* TO app@'%' IDENTIFIED BY 'pw';
`,
  "conf.d/app.cnf": "[mariadbd]\nskip-name-resolve\nwait_timeout=1111\n",
};
const MARIADB_SERVICE = `
  db:
    build: mariadb
    restart: always
    healthcheck: {test: [CMD, mariadb-admin, --no-defaults, ping], interval: 1s, start_period: 3m}
    volumes:
      - ./initdb:/docker-entrypoint-initdb.d
      - ./conf.d:/etc/mysql/conf.d`;
const SQL = "mariadb --no-defaults -N -e";
const PSQL = "psql -h 127.0.0.1 -U postgres -Atc";

export const APPS: Record<string, App> = {
  // The database has no mount, and relies on its image's volume.
  mariadb: {
    files: { "compose.yaml": `services:${MARIADB_SERVICE}\n`, ...MARIADB },
    service: "db",
    write: `${SQL} "INSERT INTO app.notes VALUES ('$1')"`,
    read: `${SQL} "SELECT * FROM app.notes"`,
    setting: ["conf.d/app.cnf", `${SQL} "SELECT @@global.wait_timeout"`],
  },
  php: {
    files: {
      "compose.yaml": `services:
  nginx:
    image: localhost/web:1
    command: [nginx, -c, /etc/nginx/app/nginx.conf]
    restart: always
    depends_on: [php]
    volumes: ["./nginx:/etc/nginx/app:ro", "./src:/var/www/html:ro"]
  php:
    image: localhost/web:1
    command: [php-fpm, -n, -F, -y, /etc/fpm.conf, -d, extension=mysqlnd, -d, extension=mysqli]
    user: www-data
    restart: always
    depends_on: {db: {condition: service_healthy}}
    volumes: ["./src:/var/www/html", "./fpm.conf:/etc/fpm.conf:ro"]${MARIADB_SERVICE}
      - db:/var/lib/mysql
volumes: {db: {}}
`,
      ...MARIADB,
      "fpm.conf":
        "[global]\nerror_log=/tmp/log\n[www]\nlisten=9000\npm=static\npm.max_children=1\n",
      "nginx/nginx.conf": `daemon off; user www-data; events {}
http { server { root /var/www/html/public; resolver 127.0.0.11; set $php php:9000;
  location ~ \\.php$ { include /etc/nginx/fastcgi.conf; fastcgi_pass $php; } } }
`,
      "src/storage/app/.gitignore": "*\n!.gitignore\n",
      "src/public/version.php": "1111",
      "src/public/index.php": `<?php $db = new mysqli("db", "app", "pw", "app");
@symlink("../storage/app", "storage");
if ($row = $_GET["add"] ?? "") {
  file_put_contents("../storage/app/$row", "$row\\n") or http_response_code(500);
  $db->execute_query("INSERT INTO notes VALUES (?)", [$row]);
} else foreach ($db->query("SELECT * FROM notes") as $note) echo $note["text"], "\\n";
`,
    },
    service: "nginx",
    write: 'wget -qO- "http://127.0.0.1/index.php?add=$1"',
    // The database lists the uploads, and nginx serves them from the shared directory.
    read: "for row in $(wget -qO- http://127.0.0.1/index.php); do wget -qO- http://127.0.0.1/storage/$row; done",
    setting: ["src/public/version.php", "wget -qO- http://127.0.0.1/version.php"],
  },
  mosquitto: {
    files: {
      "compose.yaml": `services:
  broker:
    build: image
    restart: unless-stopped
    ports: ["1883:1883"]
    volumes: ["./config:/mosquitto/config", "./data:/mosquitto/data", "./log:/mosquitto/log"]
`,
      "image/Dockerfile": `${FROM}CMD chown -R mosquitto: /mosquitto && exec mosquitto -c /mosquitto/config/mosquitto.conf\n`,
      "config/mosquitto.conf": `listener 1883
listener 1111
allow_anonymous true
persistence true
persistence_location /mosquitto/data/
autosave_interval 1
log_dest file /mosquitto/log/mosquitto.log
`,
      "data/.gitkeep": "",
    },
    service: "broker",
    write: 'mosquitto_pub -q 1 -r -t "rows/$1" -m "$1" && sleep 3',
    read: "mosquitto_sub -t 'rows/#' -W 1 2>/dev/null | sort",
    setting: ["config/mosquitto.conf", "netstat -ltn | grep -oE '1111|2222' | head -n 1"],
  },
  postgres: {
    files: {
      "compose.yaml": `services:
  db:
    build: image
    restart: always
    shm_size: 128mb
    volumes: ["./pgdata:/var/lib/postgresql/data", "./postgresql.conf:/etc/postgresql.conf"]
`,
      "image/Dockerfile": `${FROM}COPY entrypoint /\nENV PGDATA=/var/lib/postgresql/data\nVOLUME $PGDATA\nSTOPSIGNAL SIGINT\nCMD ["sh", "/entrypoint"]\n`,
      "image/entrypoint": `set -e
mkdir -p /run/postgresql; chown postgres: /run/postgresql $PGDATA; chmod 700 $PGDATA
[ -s $PGDATA/PG_VERSION ] || (${dropTo("postgres", "initdb")} --no-sync -A trust)
${dropTo("postgres", "postgres")} -c config_file=/etc/postgresql.conf
`,
      "postgresql.conf": "shared_buffers=8MB\nrandom_page_cost=1111\n",
    },
    service: "db",
    write: `${PSQL} "CREATE TABLE IF NOT EXISTS notes (text text); INSERT INTO notes VALUES ('$1')"`,
    read: `${PSQL} "SELECT * FROM notes"`,
    setting: ["postgresql.conf", `${PSQL} "SHOW random_page_cost"`],
  },
  // It never runs as root, and rewrites a file of the project.
  redis: {
    files: {
      "compose.yaml": `services:
  redis:
    image: localhost/web:1
    command: redis-server /data/redis.conf
    user: "1001:1001"
    restart: unless-stopped
    volumes: ["./data:/data"]
`,
      "data/redis.conf":
        "include /data/settings.conf\ndir /data\nappendonly yes\nappendfsync always\n",
      "data/settings.conf": "slowlog-log-slower-than 1\nlatency-monitor-threshold 1111\n",
    },
    service: "redis",
    write: 'redis-cli -e rpush rows "$1" && echo "# $1" >> /data/redis.conf',
    read: "redis-cli lrange rows 0 -1",
    setting: ["data/settings.conf", "redis-cli config get latency-monitor-threshold | tail -n 1"],
  },
};
