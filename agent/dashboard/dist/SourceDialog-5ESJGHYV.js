import{c as o}from"/assets/chunk-KCX5O6ZS.js";import"/assets/chunk-W7WG55I7.js";import"/assets/chunk-TN4WIKLX.js";export{o as SourceDialog};
